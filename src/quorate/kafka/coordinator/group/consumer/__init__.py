"""Consumer groups of the newer protocol (KIP-848, ``group.protocol=consumer``): the coordinator assigns, and a rebalance stops nobody who keeps what it has.

* ``group`` is the state machine of a group, ``members`` of a member; ``assignors`` decide who gets what
* ``topics`` are what groups see of the cluster
* ``records`` are those of ``__consumer_offsets``
* ``kafka.coordinator.group.handlers.consumer_group`` answers ConsumerGroupHeartbeat and ConsumerGroupDescribe
* ``migration`` lets members of the classic protocol in, and turns classic groups into these and back
"""
