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

Each run chooses which faults are enabled, and how often they are injected (swarm testing). The *member faults* do not
depend on the protocol:

- ``crash``: a process is killed, and its writes stay in the page cache. With ``crash_at_effect``, it dies before its
  next socket operation, and with ``crash_at_disk``, during a write.
- ``power``, ``blackout``: one machine or all of them lose power. Any part of the unsynced data may be lost or torn.
- ``partition``, ``oneway``, ``reset``: the network is partitioned in both directions or in one, or a connection breaks
  in the middle of a frame.
- ``slow_network``, ``loss``: messages are delayed, or packets are retransmitted, which blocks the data behind them.
- ``pause``: a process is suspended, and then receives everything that has arrived meanwhile.
- ``clock``: the monotonic clock jumps forward or changes its rate, or the wall clock changes by up to a year.
- ``slow_disk``, ``full_disk``, ``failing_sync``: writes are slow, the disk is full, or an fsync fails.

The checkers observe a run by wrapping methods of the production objects, which know nothing of them. Durability is
checked by running the production recovery code. A fault damages a disk only while enough other members hold the data,
so any loss is a bug.
"""
