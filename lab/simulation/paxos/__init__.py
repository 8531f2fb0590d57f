"""The Paxos simulation: complete members of a Paxos group with the key-value store, on virtual machines.

``options``
    the configuration of a run, drawn from its seed;
``world``
    the members' incarnations, and the invariants that are checked at every step;
``clients``, ``lease_workload``, ``add_member``
    the workloads: reads and writes with retries, leases and locks, and a final membership change;
``faults``, ``byzantine``
    the nemesis, and the forged messages of a faulty peer;
``invariants``
    the check of the clients' history against the chosen log;
``run``
    the phases of a run.

The journal, snapshots, links, host, core and state machine are the production code. Clients call the members' services
directly, so the path from a client's socket to the service is not simulated.
"""
