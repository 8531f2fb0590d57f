"""The scrubber, which finds damaged log files, the salvage of damaged logs, and the checkpointer."""
