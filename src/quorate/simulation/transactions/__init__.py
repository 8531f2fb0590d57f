"""The two-phase commit simulation: the production protocol, database adapters and decision log on simulated servers.

The servers reproduce the observed behavior of PostgreSQL and MariaDB.

``executor``
    runs flows in virtual time;
``servers``
    the databases, which understand the statements that the adapters send;
``store``
    the key-value store, as its client sees it;
``processes``
    the coordinators and their workload;
``world``
    the invariants;
``run``, ``options``, ``faults``
    as in the other simulations.
"""
