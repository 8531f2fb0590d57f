"""The scrubber, which finds damaged log files, and the salvage of damaged logs."""
