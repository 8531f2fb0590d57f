"""Bug: two callers see the last free seat, and both take it.

Exposed by: pausing the UPDATE of one caller while the other runs.
Fix: the check is part of the write.
"""

from _shared import FIXED, database, serve


def book():
    with database() as db:
        if FIXED:
            booked = db.execute("UPDATE hall SET free = free - 1 WHERE free > 0").rowcount
        elif booked := db.execute("SELECT 1 FROM hall WHERE free > 0").rowcount:
            db.execute("UPDATE hall SET free = free - 1")
    return 200 if booked else 409


serve(book)
