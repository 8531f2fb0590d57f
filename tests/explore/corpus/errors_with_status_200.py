"""An API that reports every result with status 200 and a code in the body, as many Spring applications do.

Bug: two buyers both see the last item, and both order it. Exposed by: pausing the UPDATE while the same action runs.
Fix: a conditional UPDATE. In the twin, a refused COMMIT gives {"code": 500}, which is no success.
"""

from _web import FIXED, database, serve


def buy():
    try:
        with database() as db:
            is_left = db.execute("SELECT amount FROM stock").fetchone()[0] > 0
            sell = "UPDATE stock SET amount = amount - 1" + " WHERE amount > 0" * FIXED
            if not is_left or not db.execute(sell).rowcount:
                return 200, {"code": 409, "message": "sold out"}
            db.execute("INSERT INTO orders (item) VALUES ('tea')")
    except Exception:
        return 200, {"code": 500, "message": "try again later"}
    return 200, {"code": 0}


serve(buy)
