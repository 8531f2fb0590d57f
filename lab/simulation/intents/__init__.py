"""The simulation of the key-value store as a participant in two-phase commit.

It has the faults of ``lab.simulation.paxos``, and coordinators that die or pause.

``client``
    a process's store client: it sends and retries requests, and waits for locks with the production code;
``processes``
    the list-append workload: transactions with the production commit and recovery flows, and plain commits;
``run``
    the phases of a run, and the check for strict serializability.
"""
