"""Groups of the consumer protocol (KIP-848, ``group.protocol=consumer``).

The coordinator computes the assignment, and a rebalance does not interrupt members that keep their partitions.

* ``group``: the state machine of a group, which starts and drives rebalances.
* ``members``: a member, and its reconciliation with the target assignment.
* ``assignors``: the server-side assignors.
* ``topics``: resolves subscriptions against the cluster's topics.
* ``records``: the record formats in ``__consumer_offsets``.
* ``migration``: converts a classic group to a consumer group and back.
"""
