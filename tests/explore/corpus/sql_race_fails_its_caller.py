"""Bug: of two concurrent first visits, one gets status 500, although both succeed in every serial order.

Exposed by: pausing the INSERT of one action while the same action runs again. No request is refused or lost.
Fix: let the loser take the winner's row.
Hard because: the data is that of a run without the failed action. Modelled on wagtail#11016.
"""

from _shared import FIXED, database, serve


def visit(page):
    with database() as db:
        if not db.execute("SELECT 1 FROM subscriptions WHERE page = %s", [page]).fetchone():
            conflict = " ON CONFLICT DO NOTHING" if FIXED else ""
            db.execute(f"INSERT INTO subscriptions VALUES (%s){conflict}", [page])


serve(visit)
