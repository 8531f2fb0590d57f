"""A broker's logs: files in Apache Kafka's own formats, on ``common.disk``.

============================  ==================================================================================
module                        what it does
============================  ==================================================================================
``directory``                 one entry of ``log.dirs``: opens, creates and deletes logs; what is done now and then
``partition``                 one partition's log: what leaders and followers append, and what others read
``files``                     its files while it runs: segments that end and begin, syncs, the recovery point
``segment``                   one segment, and where in it which offsets and times are
``validation``                what Kafka refuses of a client's batch
``producer_state`` ``leader_epoch_cache``      duplicates, gaps and open transactions; which leader epoch began where
``reader`` ``timestamp_search``     older batches by offset, records by time; ``read_committed`` adds aborted transactions
``truncation`` ``retention``     what is removed: the end, the beginning, all; what is too old or too much
``cleaner.cleaner`` ``cleaner.filter``         compaction: which log and which keys; what stays of a batch; ``cleaner.writer`` writes it
``loader`` ``recovery``      opening a folder, after a clean stop or a crash; ``manifest`` says what it must hold
``scanner`` ``integrity.scrubber``     verifying batches, for a reader or in the background; ``damage`` is what they find
``volume``                    the disk that all logs of a directory share, and work on it that takes several steps
``checkpoints`` ``meta_properties``  small files beside the partitions; ``file_names`` and ``transaction_index`` are formats, too
============================  ==================================================================================

An append is one write, and a recent batch is found without a read. Everything else goes on beside that.
"""

from quorate.kafka.log.directory import LogDirectory
from quorate.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.kafka.log.meta_properties import MetaProperties, read_meta_properties
from quorate.kafka.log.partition import LogAppendInfo, PartitionLog
from quorate.kafka.log.producer_state import ProducerStateManager
from quorate.kafka.log.reader import FileSlice
from quorate.kafka.log.settings import LogConfig
from quorate.kafka.log.timestamp_search import TimestampAndOffset
from quorate.kafka.log.validation import ClientBatch

__all__ = [
    "ClientBatch",
    "FileSlice",
    "LeaderEpochCache",
    "LogAppendInfo",
    "LogConfig",
    "LogDirectory",
    "MetaProperties",
    "PartitionLog",
    "ProducerStateManager",
    "TimestampAndOffset",
    "read_meta_properties",
]
