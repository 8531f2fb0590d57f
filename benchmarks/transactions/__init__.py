"""The benchmark of Quorate against manual two-phase commit: ``python -m benchmarks.transactions``."""
