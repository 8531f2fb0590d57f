"""Bug: a plain lost update, in a server whose watchdog compares a file's time with the clock.

Exposed by: pausing the UPDATE of one action while the other action runs.
Fix: lock the row before reading it.
Hard because: a later clock that leaves file times alone keeps the server from becoming idle.
The search must still confirm the wrong data that it has seen, and report it as a finding.
Needs libfaketime.
"""

import os
import sys
import tempfile
import time

from _shared import FIXED, database, serve


def reserve(item):
    with database() as db:
        lock = " FOR UPDATE" if FIXED else ""
        (reserved,) = db.execute(f"SELECT reserved FROM stock WHERE id = %s{lock}", [item]).fetchone()
        db.execute("UPDATE stock SET reserved = %s WHERE id = %s", [reserved + 1, item])


with tempfile.TemporaryFile() as heartbeat:
    if time.time() - os.fstat(heartbeat.fileno()).st_ctime > 30:
        sys.exit("the heartbeat is too old")
serve(reserve)
