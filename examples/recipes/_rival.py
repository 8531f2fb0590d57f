"""What actions do to the ZooKeeper lock /lock.

`hold COMMAND...` runs a command under the lock. `expire` deletes the holder's znode, as the end of its session would,
because the search of a scenario ends only the sessions of the processes that it kills.
"""

import subprocess
import sys
from contextlib import suppress

from _shared import zookeeper
from kazoo.exceptions import NoNodeError

client = zookeeper()
try:
    if sys.argv[1] == "hold":
        with client.Lock("/lock"):
            sys.exit(subprocess.call(sys.argv[2:]))
    with suppress(NoNodeError):
        for node in client.get_children("/lock"):
            client.delete(f"/lock/{node}")
finally:
    client.stop()
