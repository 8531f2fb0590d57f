"""Sentinels, the Redis servers that they watch, and clients of those, under faults.

``replication``
    the stream of a simulated Redis server: offsets, replication ids, backlog, partial and full resynchronisation;
``redis``
    the server: the commands that sentinels and clients send, in RESP over the virtual network;
``client``
    writers that ask the sentinels for the master, and remember what WAIT promised them;
``world``
    the processes: production sentinels with a state file on a virtual disk, servers that keep their data or do not;
``invariants``, ``faults``, ``options``, ``run``
    what is promised, what goes wrong, what a seed draws, and how a run goes.
"""
