"""The group coordinator, which serves the partitions of ``__consumer_offsets`` that this broker leads.

* ``coordinator``: builds the shards and the handlers, and follows the metadata.
* ``handlers``: the request handlers.
* ``shard``: one partition of ``__consumer_offsets``, with its groups, offsets, timers and writes.
* ``classic``: groups of the classic protocol. They rebalance in ``classic.rebalance``.
* ``consumer``: groups of the consumer protocol (KIP-848). They rebalance in ``consumer.group``.
* ``offsets``: the committed offsets of one partition's groups.
* ``records``: the record formats of offsets and classic groups.
* ``subscription``: reads the subscribed topics from a classic member's metadata.
* ``settings``: the broker's settings for groups.
"""
