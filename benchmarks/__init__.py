"""Benchmarks of Quorate beside the originals. ``python -m benchmarks`` runs all that results.md publishes."""

import os
from importlib import import_module

# After `make compile`, a process would otherwise run the full build. ``comparison`` selects a build for each server.
os.environ.setdefault("QUORATE_BUILD", "default")
import_module("quorate.builds")
