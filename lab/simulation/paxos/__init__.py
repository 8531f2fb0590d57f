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

A run has one to five members, and may use flexible quorums and leases. With leases, clocks drift only within the bound
that leases assume. Besides the member faults, ``failing_read`` and ``liar``, there are these:

- ``members``, ``hand_over``: an operator changes the members, or transfers the leadership.
- ``crash_at_adoption``: the power fails while a member replaces chosen entries with a leader's.
- ``lost_promise``: a process is killed while it writes a promise, and the power fails once it has announced it.
- ``deaf_leader``, ``late_answers``: the leader receives nothing, or gets the followers' responses late.
- ``delayed_leader_messages``: the leader's messages arrive after a member has promised another ballot.
- ``stranded``: lease holders can reach only a leader that does not know of its successor.
- ``sleeping_leader``: the leader is suspended, and its first event afterwards is a read.
- ``forgetful_voter``: a member restarts when all others have lost contact with the leader.
- ``swap_disk``: a member gets an empty disk, or its previous one.

After the faults, a write must succeed, all members must have the same state byte for byte, and it must be possible to
add a member. Some runs end with a quorum on empty or old volumes (``amnesia``).
"""
