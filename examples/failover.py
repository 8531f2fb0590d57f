"""Write to an ensemble continuously, and print how long writes stalled when a member failed.

Usage: failover.py HOST:PORT[,HOST:PORT...]
"""

import sys
import time

from kazoo.client import KazooClient
from kazoo.exceptions import KazooException

zk = KazooClient(sys.argv[1], connection_retry={"max_tries": -1, "delay": 0.01, "max_delay": 0.1})
zk.start()
zk.ensure_path("/account")
print("writing", flush=True)
written = time.monotonic()
lost = False
while True:
    try:
        zk.set("/account", b"100")
    except KazooException:
        lost = True
        continue
    now = time.monotonic()
    if lost:
        print(f"lost its member, and wrote again after {(now - written) * 1000:.0f} ms", flush=True)
    written, lost = now, False
