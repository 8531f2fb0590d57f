"""``/v1/txn``: ``endpoint`` joins the operations on ``keys`` and on the ``catalog`` in one log entry."""
