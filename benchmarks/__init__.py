"""Benchmarks that compare Quorate with the original systems, in the same run on the same machine."""
