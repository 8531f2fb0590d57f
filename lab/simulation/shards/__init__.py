"""The simulation of cross-shard transactions.

It has the faults of ``simulation.paxos``, and coordinators that die or pause.

``client``
    a process's store client: it sends and retries requests, and resolves intents with the production code;
``processes``
    the list-append workload: transactions with the production commit and recovery flows, and single-shard operations;
``run``
    the phases of a run, and the check for strict serializability.
"""
