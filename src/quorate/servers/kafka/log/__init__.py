"""A broker's partition logs, in Apache Kafka's file formats, on top of ``common.disk``.

======================  ===========================================================================================
module                  purpose
======================  ===========================================================================================
``directory``           one entry of ``log.dirs``: opens, creates and deletes logs, and runs the background jobs
``partition``           one partition's log: appends by the leader and by followers, and reads
``files``               the state of an open log's files: segments, writes, syncs, the recovery point, damage
``segment``             one segment, with its offset and time indexes
``validation``          the checks of a producer's batch
``producer_state``      duplicate and out-of-order batches, and open transactions
``leader_epoch_cache``  the start offset of each leader epoch
``reader``              the lookup of older batches by offset; ``read_committed`` adds the aborted transactions
``timestamp_search``    the lookup of records by timestamp
``truncation``          removal of the end or all of a log; ``retention`` deletes by age and size
``cleaner``             log compaction
``loader``              opens a log after a clean shutdown or a crash; ``recovery`` rereads unsynced segments
``manifest``            a checksummed summary of what a log's files must contain
``scanner``             reads and verifies batches; ``damage`` describes the corruption that it finds
``integrity``           the background scrubber, and the salvage of damaged logs
``volume``              the disk that the logs of a directory share, and multi-step tasks on it
``checkpoints``         checkpoint files; ``meta_properties``, ``file_names``, ``transaction_index``: other formats
``settings``            the topic settings of a log; ``schedule`` has the intervals of the background jobs
======================  ===========================================================================================

An append is one write, and a recent batch is located without a read. All other work runs in the background, in tasks
that yield *steps* (see ``volume``). Records that are *set aside* are removed from their log, but kept on disk under
another name.

Where Kafka's formats leave a choice, Quorate makes these:

- The active segment's indexes are written periodically, and completed by a clean shutdown. After a crash, the entries
  after the recovery point are rebuilt. So are the leader epochs, from the batches alone, because their checkpoint may
  name lost batches.
- ``recovery-point-offset-checkpoint`` always names a segment's start, because Kafka reads the whole segment anyway.
- A ``.snapshot`` has an entry for each of a producer's last five batches, oldest first. Kafka keeps only the last.
- After a log is recreated or truncated, a checkpoint may be ahead of it. The checkpoint is corrected before any data is
  written that it would describe wrongly.
- ``quorate-topic-ids`` is a checkpoint of ``TOPIC PARTITION TOPIC-ID``, with the id in decimal. It shows whether a
  missing log belonged to the current topic, or to an earlier one of the same name.
"""
