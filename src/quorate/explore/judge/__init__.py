"""Decides whether a run is right: an exact comparison, and the table of tolerances. This package does no I/O."""
