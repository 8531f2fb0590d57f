"""The queries and the wording that the checks of all databases share."""

from collections.abc import Mapping, Sequence
from typing import Any

from quorate.sql.session import Session
from quorate.transactions.admin.doctor.report import CRASH, FAILOVER, OK, WARNING, Checkup
from quorate.transactions.participants.pool import Pool
from quorate.transactions.protocol.flow import Flow, call

Rows = Sequence[Sequence[Any]]


def rows_on(session: Session, statement: str) -> Flow[Rows]:
    result = yield from call("doctor: query", session.execute, statement, blocks=session.blocks)
    rows: Rows = result.rows
    return rows


def rows_from(pool: Pool, statement: str) -> Flow[Rows]:
    return pool.use(lambda session: rows_on(session, statement))


def add_warnings(checkup: Checkup, check: str, warnings: list[str], otherwise: str) -> None:
    """Add the warnings, or one good finding if there are none."""
    for message in warnings or [otherwise]:
        checkup.add(check, WARNING if warnings else OK, message)


def check_timeouts(checkup: Checkup, limits: Mapping[str, float], timeout: float) -> None:
    """Report the server's limits that are below the transactions' ``timeout``.

    All values are in seconds. A limit of 0 is disabled.
    """
    warnings = [
        f"{name} is {seconds:g} s, so the server may end work before the transaction's timeout of {timeout:g} s"
        for name, seconds in limits.items()
        if 0 < seconds < timeout
    ]
    add_warnings(checkup, "timeouts", warnings, f"no limit is below the transaction's timeout of {timeout:g} s")


def promise(checkup: Checkup, durable: bool, synchronous: bool | None, condition: str) -> None:
    """Add a database's crash and failover guarantees to the checkup.

    If ``synchronous`` is true, ``condition`` says when a failover is safe. If ``synchronous`` is None, ``condition``
    says why the guarantee is unknown.
    """
    checkup.promise(CRASH, durable, f"{'no' if durable else 'a'} committed branch {'is' if durable else 'may be'} lost")
    if synchronous is None:
        checkup.promise(FAILOVER, None, condition)
    elif synchronous:
        checkup.promise(FAILOVER, True, f"no committed branch is lost, if {condition}")
    else:
        message = "committed branches may be lost; recovery reports the loss, and names those within keep"
        checkup.promise(FAILOVER, False, message)
