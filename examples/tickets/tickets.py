"""The tutorial's server. Each POST to /SEAT sells a ticket, and counts it in ZooKeeper.

Bug: kazoo's Counter repeats an increment whose response was lost, so the ticket is counted twice.
Fix (FIXED=1): create a znode for the seat in the same transaction as the increment.
"""

import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from kazoo.client import KazooClient
from kazoo.exceptions import BadVersionError, NodeExistsError
from kazoo.retry import ForceRetryError

client = KazooClient(os.environ["ZOOKEEPER_HOSTS"])


def count_once(seat):
    client.ensure_path("/sold")
    sold, stat = client.get("/sold")
    transaction = client.transaction()
    transaction.create(f"/sold/{seat}")
    transaction.set_data("/sold", b"%d" % (int(sold or 0) + 1), stat.version)
    created, counted = transaction.commit()
    if isinstance(counted, BadVersionError):
        raise ForceRetryError
    if isinstance(created, Exception) and not isinstance(created, NodeExistsError):
        raise created


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        if os.environ.get("FIXED") == "1":
            client.retry(count_once, self.path[1:])
        else:
            sold = client.Counter("/sold")
            sold += 1
        self.send_response(204)
        self.end_headers()


client.start()
client.ensure_path("/sold")
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
