"""Bug: a lost update between two copies of a server. Each serves one request at a time, as gunicorn does by default.

Exposed by: pausing the UPDATE of one action while the other action runs on a second copy of the server.
Fix: lock the row before reading it.
Hard because: a competitor in the same process waits, so the race needs a second copy. Seen in django-oscar 1.4.
"""

import threading

from _shared import FIXED, database, serve

ONE_AT_A_TIME = threading.Lock()


def reserve(item):
    with ONE_AT_A_TIME, database() as db:
        lock = " FOR UPDATE" if FIXED else ""
        (reserved,) = db.execute(f"SELECT reserved FROM stock WHERE id = %s{lock}", [item]).fetchone()
        db.execute("UPDATE stock SET reserved = %s WHERE id = %s", [reserved + 1, item])


serve(reserve)
