"""Write to an ensemble continuously, and print how long writes stalled when a member failed.

Usage: failover.py HOST:PORT[,HOST:PORT...]
"""

import logging
import sys
import time

from kazoo.client import KazooClient, KazooState
from kazoo.exceptions import KazooException

logging.getLogger("kazoo").setLevel(logging.ERROR)  # kazoo would warn of each attempt to reconnect.
zk = KazooClient(sys.argv[1], connection_retry={"max_tries": -1, "delay": 0.01, "max_delay": 0.1})
zk.start()
zk.ensure_path("/failover")
# If the connection breaks between two writes, the second one just waits. Only a listener notices that.
states: list[str] = []
zk.add_listener(states.append)
print("writing", flush=True)
written = time.monotonic()
while True:
    try:
        zk.set("/failover", b"alive")
    except KazooException:
        continue
    now = time.monotonic()
    if KazooState.CONNECTED in states:
        states.clear()
        print(f"lost its member, and wrote again after {(now - written) * 1000:.0f} ms", flush=True)
    written = now
