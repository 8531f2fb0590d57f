"""Injects faults into single requests, and logs the requests. The user's guide is docs/testing/faults.md.

This package uses these terms:

- A **member** is a server process of a test cluster. The **supervisor** is the process that manages the members.
- An **interceptor** sits between a client's connection and the server, and sees all requests and responses.
- An **adapter** parses the bytes of one protocol for the interceptor. ``protocols`` has one for each service.
- An **exchange** is the state of one request, from its arrival until its response.
- A **policy** decides which fault, if any, to inject into a request. ``kinds`` defines the faults.
- A **rule** is a user's instruction to inject a fault. Its **action** names the fault, and its **selectors**, such as
  ``topic`` or ``table``, choose the requests. The supervisor keeps the rules in its ``rule_book``.
- The **injector** is the policy of a member. It applies the rules, and writes the ``request_log``.
- A **no-op** is a harmless request that the server receives in place of a request that must not be executed.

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
"""The URL path of an HTTP no-op, which is a request that must have no effect."""
