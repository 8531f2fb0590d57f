"""The controller: the state machine that changes the cluster's metadata. ``kafka.quorum`` replicates it by Multi-Paxos.

* ``service``: ``QuorumController``, which proposes and applies records. ``dispatch``: its table of handlers.
* ``result_builder``: collects the records of one request.
* ``brokers``: registration, fencing and controlled shutdown. ``broker_heartbeats``: the brokers' sessions.
* ``topics``, ``replica_placement``, ``reassignment``: topics, and the brokers that hold their replicas.
* ``alter_partition``: the ISR changes that leaders propose. ``leader_election``: requested and periodic elections.
* ``partition_change``: the rules for a partition's next leader, ISR and ELR.
* ``configs``, ``features``, ``acls``, ``quotas_and_credentials``, ``producer_ids``: the rest of the metadata.
* ``bootstrap``: the first records of a new cluster. ``metadata_fetch``: serves the metadata log to brokers.
* ``node_ids``, ``versions``: the Paxos id of a node, and the API versions that nodes send to the controller.
"""
