"""A ZooKeeper-compatible coordination service: the protocol, sessions, the tree of znodes and the server.

Formats and behaviour follow Apache ZooKeeper 3.10.

Requests enter at ``server.connection``. Any member serves a read from its tree (``server.reads``, ``tree.data_tree``).
A write goes to the leader, where ``server.prep_request_processor`` checks it against the tree and all outstanding
proposals, and turns it into a transaction. ``consensus.zab`` replicates that transaction, and ``persistence.store``
logs it. ``server.session_tracker`` has the sessions' deadlines. ``server.reconfig`` checks a change of the members, and
``config.dynamic_files`` stores it. ``quorate.node.zookeeper.process`` starts a member.
"""
