"""Faults per request, and the log of requests (docs/testing/faults.md).

An ``interceptor`` sits in each connection. It sees the bytes through an ``adapter``, of which ``protocols`` has one for
each service, and asks a ``policy`` which of the faults in ``kinds`` a request gets. The policy of a member is its
``injector``, which applies the rules of the supervisor's ``rule_book``, and writes the ``request_log``.
A member imports these modules only in a cluster that was started with ``--faults``.
"""

from typing import Final

from quorate import builds as builds  # This selects the compiled code, so it precedes the imports of the servers.

SERVICES: Final = ("kafka", "zookeeper", "consul", "kv", "redis", "postgres", "mysql", "http")
"""The services that rules can name."""
ACTIONS: Final = ("drop_response", "drop_request", "error", "delay", "delay_response", "crash", "kill_client", "expire")
SELECTORS: Final = (
    "topic",
    "partition",
    "group",
    "path",
    "key",
    "query",
    "table",
    "function",
    "script",
    "command",
    "client",
)
FIELDS: Final = (
    *("service", "action", "operation", *SELECTORS),
    *("skip", "times", "error", "ms", "after_commit", "ancestor", "application"),
)
HELPER: Final = "quorate-helper"
"""The client name of Quorate's own helpers and probes, whose requests are not the application's."""
NO_OP_PATH: Final = b"/quorate-no-op"
"""The path of the HTTP requests that must have no effect."""
