"""Deterministic simulation testing: production code on a virtual clock, network and disk, with fault injection.

One seed determines a whole run. ``engine`` is the simulator, and ``protocols`` lists the simulations. ``system``
runs whole commands. Each other subpackage simulates one protocol, and most have these modules:

``options``
    the configuration of a run, drawn from its seed;
``world``
    the servers, and the invariants that are checked while they run;
``faults``
    the nemesis, which injects the faults;
``run``
    the phases of a run, and the final check of the clients' history.
"""
