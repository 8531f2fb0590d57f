"""Bug: a payment provider may deliver its webhooks late or again, and the shop stores whichever comes last.

Exposed by: delivering the first webhook after the second.
Fix: ignore a webhook that is not newer than the stored state.
"""

from _shared import FIXED, database, serve


def webhook(version, status):
    check = " WHERE version < %(version)s" if FIXED else ""
    with database() as db:
        values = {"version": int(version), "status": status}
        db.execute(f"UPDATE subscriptions SET status = %(status)s, version = %(version)s{check}", values)


serve(webhook)
