"""Decides whether a run is right, and groups the wrong ones into findings. This package does no I/O."""
