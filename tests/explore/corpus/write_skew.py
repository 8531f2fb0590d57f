"""Bug: write skew. Each of two doctors sees that the other is on call, and leaves.

Exposed by: pausing one UPDATE while the other action runs.
Fix: lock the rows that the decision reads.
"""

from _web import FIXED, database, serve


def leave(doctor):
    with database() as db:
        on_call = db.execute("SELECT name FROM doctors WHERE on_call ORDER BY name" + " FOR UPDATE" * FIXED).fetchall()
        if len(on_call) < 2:
            return 409, {"error": "you are the last one"}
        db.execute("UPDATE doctors SET on_call = false WHERE name = %s", [doctor])
    return 200, {}


serve(leave)
