"""The transaction coordinator, which serves the partitions of ``__transaction_state`` that this broker leads.

* ``coordinator``: the request handlers.
* ``operation``: holds a request while its transactional id is in a transition.
* ``shard``: one partition of ``__transaction_state``, with its transactional ids, timers and writes.
* ``read_barrier``: confirms that the shard's state is current, for responses that write nothing.
* ``metadata``: the state of a transactional id, and its record format.
* ``transitions``: the state transitions, without I/O.
* ``timeouts``: the rules by which a transaction times out and an unused id expires.
* ``producer_ids``: producer ids, which the controller allocates in blocks.
* ``marker_channel``: sends a transaction's markers to the leaders of its partitions.
* ``write_txn_markers``: the leader's handler of WriteTxnMarkers.
* ``settings``: the broker's settings for transactions.
"""
