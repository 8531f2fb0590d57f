"""Groups of the classic protocol, in which the group's leader computes the assignment. No module here does I/O.

* ``group``: ``ClassicGroup``, with JoinGroup, SyncGroup, Heartbeat, LeaveGroup and session expiry.
* ``rebalance``: the state machine that takes a group from one generation to the next.
* ``members``: the members, their leader and their protocols.
* ``events``: the inputs and outputs of a group.
"""
