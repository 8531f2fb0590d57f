"""Faults per request. ``rule_book`` keeps the rules in the supervisor, and ``runtime.net.faults`` applies them.

Each other module adapts one protocol. It lists the ``OPERATIONS``, ``ERRORS`` and ``SELECTORS`` that rules may name.
A member imports it only in a cluster that was started with ``--faults``.
"""

from typing import Final

SERVICES: Final = ("kafka", "zookeeper", "consul", "kv")
"""The services that rules can name."""
ACTIONS: Final = ("drop_response", "drop_request", "error", "delay", "crash")
SELECTORS: Final = ("topic", "group", "path", "key")
FIELDS: Final = ("service", "action", "operation", *SELECTORS, "skip", "times", "error", "ms", "after_commit")
