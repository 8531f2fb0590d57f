"""Log integrity: ``scrubber`` finds damage, ``salvage`` discards it, and ``checkpointer`` shortens crash recovery."""
