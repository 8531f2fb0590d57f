"""Runs the command in its arguments while it holds the ZooKeeper lock /lock, as another host would."""

import subprocess
import sys

from _shared import zookeeper

client = zookeeper()
try:
    with client.Lock("/lock"):
        sys.exit(subprocess.call(sys.argv[1:]))
finally:
    client.stop()
