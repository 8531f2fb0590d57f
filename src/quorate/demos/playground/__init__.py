"""The playground: the production cores of each mechanism, on a network that the reader controls.

A ``world.World`` has the nodes and the messages in flight, and changes by one move at a time. It is deterministic, so
the list of moves is the whole state of a session. ``session`` replays that list for each request of the page.

The parts around the cores are stand-ins: the databases, the decision log, Kafka's files, Redis, and the registry's
instances and tree. Quorate's safeguards against erased disks are left out, so that the reader can see what the
protocols themselves assume. On the documentation site, the code runs in the browser with Pyodide, which is a download
of about 14 MB before compression.
"""
