"""Bug: a check-and-set whose response was lost is taken for a conflict, so the stock is reduced twice.

Services: consul. Exposed by: a lost response to the PUT with ?cas.
Fix: store the order's id in the same value, and look for it before each attempt. A value holds 512 KiB, so remove the
ids that no caller can retry any more.
"""

import json
import os
import time

from consul import Consul, ConsulException

FIXED = os.environ.get("FIXED") == "1"


def reserve(consul, order, amount):
    for _ in range(5):
        try:
            _, entry = consul.kv.get("shop/stock/apples")
            stock = json.loads(entry["Value"])
            if FIXED:
                if order in stock["orders"]:
                    return
                stock["orders"].append(order)
            stock["left"] -= amount
            if consul.kv.put("shop/stock/apples", json.dumps(stock), cas=entry["ModifyIndex"]):
                return
        except (OSError, ConsulException):
            time.sleep(0.1)
    raise RuntimeError(f"{order} could not be reserved")


def test_orders_reduce_the_stock(registry):
    os.environ.update(registry.env())
    consul = Consul()  # It reads CONSUL_HTTP_ADDR.
    consul.kv.put("shop/stock/apples", json.dumps({"left": 10, "orders": []}))
    reserve(consul, "order 1", 2)
    reserve(consul, "order 2", 3)
    stock = json.loads(consul.kv.get("shop/stock/apples")[1]["Value"])
    assert stock["left"] == 5, stock
