"""Bug: a lost update of a time that the user chose. Renaming a meeting undoes its move to another day.

Exposed by: pausing the UPDATE of `rename` while `move` runs.
Fix: write only the column that changes.
Hard because: the lost value is a time, and times that differ between runs are masked.
"""

from _shared import FIXED, database, serve


def rename(title):
    with database() as db:
        (starts,) = db.execute("SELECT starts FROM meetings").fetchone()
        if FIXED:
            db.execute("UPDATE meetings SET title = %s", [title])
        else:
            db.execute("UPDATE meetings SET title = %s, starts = %s", [title, starts])


def move(starts):
    with database() as db:
        db.execute("UPDATE meetings SET starts = %s", [starts])


serve(rename, move)
