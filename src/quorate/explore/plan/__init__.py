"""Chooses the experiments and their order. This package does no I/O."""
