"""Multi-Paxos: a replicated log of opaque commands for one group of members. A leader adopts whole logs.

The core, without I/O:

- ``messages``: messages between members, disk writes, and events for the service;
- ``log``: a member's entries, and the index up to which they are chosen;
- ``acceptor``: promises, accepted entries, and the responses to a proposer;
- ``admission``: which members have a vote;
- ``leader``: phase 1, the phase 2 pipeline, choosing entries, and reads;
- ``peer``: one member (acceptor, leader, elections and timeouts), which implements ``consensus.contract``.

Around it, ``host`` drives a member's ``group``, ``journal`` and ``snapshots`` store its state, and
``links``, ``handshake`` and ``wire`` connect the members.

Sources: Lamport, "The Part-Time Parliament" (1998) and "Paxos Made Simple" (2001); Haridi et al., "A Faster, More
Robust Sequence Paxos" (lecture notes and OmniPaxos, 2023) for adopting whole logs; Howard, Malkhi and Spiegelman,
"Flexible Paxos" (2016) for quorum sizes; Ongaro, "Consensus: Bridging Theory and Practice" (2014), sections 6.4 and
9.6, for reads and probes (pre-vote).
"""
