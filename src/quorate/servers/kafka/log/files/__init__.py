"""The files of an open partition log. Each part of their state has one owner, and only that owner assigns it.

==================  ==================================================================================================
module              state
==================  ==================================================================================================
``segments``        the segments and producer snapshots that exist
``writer``          the appended bytes on their way to the active segment's file
``flusher``         the offsets up to which the log is written and durable
``recovery_point``  the offset at which recovery starts after a crash
``evidence``        the gaps and leader epochs that are expected, and therefore not damage
``health``          the damage that was found
``tasks``           the background tasks, and the replica's callbacks
``log_files``       the log's offsets and manifest, and the changes that involve several owners, such as a roll
==================  ==================================================================================================
"""
