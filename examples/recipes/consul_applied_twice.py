"""Bug: a check-and-set whose response was lost is taken for a conflict, so the stock is reduced twice.

Exposed by: a lost response to the PUT with ?cas.
Fix: store the order's id in the same value. A value holds 512 KiB, so remove the ids that no caller can retry any more.
"""

import json
from contextlib import suppress

from _shared import FIXED, serve
from consul import Consul, ConsulException

consul = Consul()  # It reads CONSUL_HTTP_ADDR.


def reserve(order):
    for _ in range(5):
        with suppress(OSError, ConsulException):
            _, entry = consul.kv.get("stock")
            stock = json.loads(entry["Value"]) if entry else {"left": 10, "orders": []}
            if FIXED:
                if order in stock["orders"]:
                    return 200
                stock["orders"].append(order)
            stock["left"] -= 1
            if consul.kv.put("stock", json.dumps(stock), cas=entry["ModifyIndex"] if entry else 0):
                return 200
    return 503


serve(reserve)
