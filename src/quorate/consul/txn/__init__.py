"""``/v1/txn``: ``endpoint`` sends the operations to the store (``kv.txn``) or to the catalog (``catalog``)."""
