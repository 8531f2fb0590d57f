"""Bug: a counter is increased, and then read in another statement. Two callers get the same invoice number.

Exposed by: pausing the SELECT while the same action runs. Only the responses are wrong.
Fix: UPDATE ... RETURNING.
"""

from _web import FIXED, database, serve


def invoice():
    with database(autocommit=True) as db:
        [number] = db.execute("UPDATE counter SET last = last + 1 RETURNING last").fetchone()
        if not FIXED:
            [number] = db.execute("SELECT last FROM counter").fetchone()
    return 200, {"number": number}


serve(invoice)
