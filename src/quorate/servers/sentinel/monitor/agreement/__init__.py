"""One replicated compare-and-set value per strict master, agreed among its sentinels by ``consensus.paxos``.

- ``transport``: the entry point. It carries the messages of all masters in SENTINEL PAXOS commands.
- ``group``: one master's value, leader and channels, as strict mode uses them.
- ``voters``: the rules by which a group is founded, joined, grown and shrunk.
- ``replica``: the Paxos core with the value and the saved state.
- ``channel``: an ordered session with another sentinel.
"""
