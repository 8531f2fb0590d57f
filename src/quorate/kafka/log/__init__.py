"""A broker's logs: files in Apache Kafka's own formats, on ``common.disk``.

============================  ==================================================================================
module                        what it does
============================  ==================================================================================
``directory``                 one entry of ``log.dirs``: opens, creates and deletes logs; what is done now and then
``partition``                 one partition's log: what leaders and followers append, and what others read
``files``                     its files while it runs: segments that end and begin, syncs, the recovery point
``segment``                   one segment, and where in it which offsets and times are
``validation``                what Kafka refuses of a client's batch
``producers`` ``epochs``      duplicates, gaps and open transactions; which leader epoch began where
``reading`` ``searching``     older batches by offset, records by time; ``committed`` adds aborted transactions
``cutting`` ``retention``     what is removed: the end, the beginning, all; what is too old or too much
``cleaner`` ``sieve``         compaction: which log and which keys; what stays of a batch; ``copying`` writes it
``loading`` ``recovery``      opening a folder, after a clean stop or a crash; ``manifest`` says what it must hold
``scanning`` ``scrubber``     verifying batches, for a reader or in the background; ``damage`` is what they find
``volume``                    the disk that all logs of a directory share, and work on it that takes several steps
``checkpoints`` ``identity``  small files beside the partitions; ``names`` and ``aborted`` are formats, too
============================  ==================================================================================

An append is one write, and a recent batch is found without a read. Everything else goes on beside that.
"""

from quorate.kafka.log.directory import LogDirectory
from quorate.kafka.log.epochs import LeaderEpochs
from quorate.kafka.log.identity import Identity, read_identity
from quorate.kafka.log.partition import Appended, PartitionLog
from quorate.kafka.log.producers import ProducerStates
from quorate.kafka.log.reading import Slice
from quorate.kafka.log.searching import TimeOffset
from quorate.kafka.log.settings import LogSettings
from quorate.kafka.log.validation import ClientBatch

__all__ = [
    "Appended",
    "ClientBatch",
    "Identity",
    "LeaderEpochs",
    "LogDirectory",
    "LogSettings",
    "PartitionLog",
    "ProducerStates",
    "Slice",
    "TimeOffset",
    "read_identity",
]
