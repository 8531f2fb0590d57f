"""The buggy applications that ``benchmarks.explore`` searches."""
