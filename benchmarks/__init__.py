"""Benchmarks of Quorate beside the originals. ``python -m benchmarks`` runs all that results.md publishes.

A single benchmark only prints its results, unless it gets ``--write``. Those of the search have no such option.

The results of these benchmarks are not published:

``python -m benchmarks.registry.cluster``
    The cost of many ACL tokens, and of saving and restoring a large snapshot.
``python -m benchmarks.outbox.paired DIR``
    The relay and ``outbox.Consumer``, against another checkout.
``python -m benchmarks.playground``
    The time from a click in a playground to the next picture.
"""

import os
from importlib import import_module

# After `make compile`, a process would otherwise run the full build. ``comparison`` selects a build for each server.
os.environ.setdefault("QUORATE_BUILD", "default")
import_module("quorate.builds")
