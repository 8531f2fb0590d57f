"""Finds the tables whose rows exist only to be locked, and that an app fills at their first use, as Quartz does.

Any transaction may be the one that creates such a row: a request's, a heartbeat's or that of a start. So the insertion
must not be part of a transaction's identity, or the same request would seem to have other effects in each run.

Such a table has only keys, and an app locks and creates a row in it when it starts. That is a guess, so the search is
incomplete until the scenario has the report's ``accept`` line.
"""

from collections.abc import Collection

from quorate.explore.application.deployment import Deployment
from quorate.explore.application.workload import Point
from quorate.explore.judge.noise import is_named


async def find(deployment: Deployment) -> frozenset[str]:
    """Return the tables that the apps have both locked and filled when they started, and that hold nothing but keys."""
    sent = [point for point, _ in deployment.traffic.background if point.traits.is_sql and len(point.names) == 1]
    locked = _tables([point for point in sent if "update" in point.variant.split()], "SELECT")
    candidates = locked & _tables(sent, "INSERT")
    data = await deployment.servers.read() if candidates else ()
    tables = set()
    for table in candidates:
        rows = [entry for entry in data if is_named(entry.resource, [table])]
        if rows and all(row.fields.keys() == set(row.identity) for row in rows):
            tables.add(table)
    return frozenset(tables)


def _tables(points: Collection[Point], operation: str) -> set[str]:
    return {name for point in points if point.operation == operation for name in point.names}
