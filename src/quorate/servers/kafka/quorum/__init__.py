"""The metadata quorum, which replaces KRaft: a Multi-Paxos group of controllers, and the brokers that follow it.

* ``member``: a node that is a controller. ``observer``: a node that is only a broker.
* ``listener``: the requests on the controller listener. ``authentication``: its SASL login and authorization.
* ``voters``: DescribeQuorum, AddRaftVoter and RemoveRaftVoter. ``voter_changes``: the changes that files ask for.
* ``host``: a controller's Paxos host, and how it finds the others.
* ``channel``: sends requests to the active controller.
* ``broker_lifecycle``: a broker's registration, heartbeats and controlled shutdown.
* ``kraft_import``: reads Apache Kafka's metadata log. ``initial_state``: chooses the copy that a new quorum starts
  from.
"""
