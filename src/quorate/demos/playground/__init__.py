"""The playground: the production cores of each mechanism, on a network that the reader controls.

A ``world.World`` has the nodes and the messages in flight, and changes by one move at a time. It is deterministic, so
the list of moves is the whole state of a session. ``session`` replays that list for each request of the page.
"""
