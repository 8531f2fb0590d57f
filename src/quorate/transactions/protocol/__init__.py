"""Two-phase commit and recovery, without I/O."""
