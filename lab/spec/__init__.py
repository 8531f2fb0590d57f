"""The TLA+ specifications, and the tools that check them with TLC.

The models are small. None has more than three servers, and quorums are plain majorities.

``Zab.tla``
    Discovery, synchronisation, broadcast, restarts and reconfiguration. ``MCZab`` checks three servers with two epochs,
    two transactions and any number of crashes. ``MCZabReconfig`` checks changes of the voters. Observers and the loss
    of a disk are not covered.
``InSyncSet.tla``
    Sentinel's strict mode, with at most one restart, and three joins, leaves or failovers. Only a model with two
    servers includes ceilings and the promotion of a restarted server. Liveness is not covered.
``LastResource.tla``
    One transaction with three participants, of which one holds the decision log, and two processes that recover.

tests/servers/mutation/test_tla.py runs them. Only ``Zab.tla`` is connected to the code, by ``zab_trace``.
"""
