"""The checks of a PostgreSQL participant."""

import re
from collections.abc import Mapping
from typing import Any

from quorate.transactions.admin.doctor.report import ERROR, OK, WARNING, Checkup
from quorate.transactions.admin.doctor.sql import Rows, add_warnings, check_timeouts, promise, rows_from, rows_on
from quorate.transactions.errors import ConfigurationError
from quorate.transactions.participants.pool import Pool
from quorate.transactions.participants.postgres import PostgresParticipant
from quorate.transactions.protocol.flow import Flow

_TIMEOUTS = ("statement_timeout", "idle_in_transaction_session_timeout", "transaction_timeout")
_COMMIT_LEVELS = ("off", "local", "remote_write", "on", "remote_apply")
_SETTINGS = (
    "select name, setting from pg_settings union all values ('backend', pg_backend_pid()::text), "
    "('standby', pg_is_in_recovery()::text)"
)
_STANDBYS = (
    "select application_name, sync_state from pg_stat_replication where coalesce(state, '') <> 'backup' and not "
    "exists (select from pg_replication_slots where slot_type = 'logical' and active_pid = pid) order by 1"
)
"""The query for the standbys. Their state is null if the user lacks the role pg_read_all_stats."""
_PRIVILEGES = (
    "select pg_has_role('pg_read_all_stats', 'usage')::text, "
    "has_function_privilege('pg_read_file(text)', 'execute')::text"
)
_NUMBER = re.compile(r"\s*(?:any|first)?\s*(\d+)\s*\(", re.IGNORECASE)


def examine(checkup: Checkup, database: PostgresParticipant, own: Pool, timeout: float, prepares: bool) -> Flow[None]:
    """Check the server.

    The pool ``own`` opens connections in the same way as transactions do. It is needed because the connections of
    recovery may have different settings.

    ``prepares`` is false for the database that holds the decision log.
    """
    settings, pooled = yield from own.use(_settings)
    recovery_pooled = pooled
    if database.has_direct_address:
        direct, recovery_pooled = yield from database.pool.use(_settings)
        settings = _weaker(settings, direct)
    if settings["standby"] == "true" or settings["transaction_read_only"] == "on":
        state = "a standby" if settings["standby"] == "true" else "read only"
        checkup.add("replication", ERROR, f"the server is {state}, expected the writable primary")
        return
    yield from database.check_server()
    slots = int(settings["max_prepared_transactions"])
    few = f"max_prepared_transactions is {slots}, expected max_open ({database.max_open}) for each process"
    add_warnings(
        checkup,
        "setup",
        [few] if prepares and slots < database.max_open else [],
        f"PostgreSQL {settings['server_version'].split()[0]}, with {slots} slots for prepared transactions",
    )
    durable = _check_durability(checkup, settings)
    synchronous = _check_replication(checkup, settings, (yield from rows_from(database.pool, _STANDBYS)))
    check_timeouts(checkup, {name: int(settings.get(name, 0)) / 1000 for name in _TIMEOUTS}, timeout)
    _check_pooler(checkup, database, pooled, recovery_pooled)
    if prepares:
        try:
            yield from database.marks("doctor")
        except ConfigurationError as error:
            checkup.add("privileges", ERROR, str(error))
    ((sees, reads),) = yield from rows_from(database.pool, _PRIVILEGES)
    blind = "recovery's user lacks pg_read_all_stats, so the standbys' states and other users' statements are hidden"
    add_warnings(checkup, "privileges", [] if sees == "true" else [blind], "recovery's user has pg_read_all_stats")
    if reads != "true":
        # Do not warn, because granting this privilege would let the user read the whole data directory.
        message = "without EXECUTE on pg_read_file(text), recovery cannot check for losses after some failovers"
        checkup.add("privileges", OK, message)
    promise(checkup, durable, synchronous, "the promoted standby is synchronous and has the most WAL")


def _settings(session: Any) -> Flow[tuple[dict[str, str], bool]]:
    """Return the session's settings, and True if it goes through a pooler. Statement pooling raises an error."""
    yield from rows_on(session, "begin")
    settings = {str(name): str(value) for name, value in (yield from rows_on(session, _SETTINGS))}
    yield from rows_on(session, "rollback")
    return settings, int(settings["backend"]) != session.backend


def _weaker(one: dict[str, str], other: Mapping[str, str]) -> dict[str, str]:
    """Return the settings in ``one``, but take a value from ``other`` if it gives a weaker guarantee."""
    weaker = {name: other[name] for name in ("standby", "transaction_read_only") if other[name] in ("true", "on")}
    levels = (one["synchronous_commit"], other["synchronous_commit"])
    weaker["synchronous_commit"] = min(levels, key=_COMMIT_LEVELS.index)
    for name in _TIMEOUTS:
        limits = [each[name] for each in (one, other) if int(each.get(name, 0))]
        weaker[name] = min(limits, key=int, default="0")
    return one | weaker


def _check_durability(checkup: Checkup, settings: Mapping[str, str]) -> bool:
    if settings["fsync"] == "off":
        checkup.add("durability", ERROR, "fsync is off, so a power failure loses prepared branches; expected on")
    elif settings["synchronous_commit"] == "off":
        checkup.add("durability", WARNING, "synchronous_commit is off, so a crash can lose a one-phase commit")
    else:
        checkup.add("durability", OK, "each commit is flushed to disk")
        return True
    return False


def _check_replication(checkup: Checkup, settings: Mapping[str, str], standbys: Rows) -> bool:
    """Return True if commits wait for a standby."""
    names, level = settings["synchronous_standby_names"].strip(), settings["synchronous_commit"]
    if not names and not standbys:
        checkup.add("replication", OK, "no standby is connected")
        return False
    if not names or level in ("off", "local"):
        reason = f"synchronous_commit is {level}" if names else "synchronous_standby_names is empty"
        checkup.add("replication", WARNING, f"asynchronous, because {reason}")
        return False
    number = _NUMBER.match(names)
    needed = int(number[1]) if number else 1
    waited_for = sum(state in ("sync", "quorum", None) for _, state in standbys)
    if waited_for < needed:
        message = f"{waited_for} of {needed} synchronous standbys ({names}) are connected, so commits wait"
        checkup.add("replication", ERROR, message)
    else:
        checkup.add("replication", OK, f"synchronous, with synchronous_standby_names = {names}")
    if level == "remote_write":
        message = "synchronous_commit is remote_write, so a power failure of both servers can lose the standby's copy"
        checkup.add("replication", WARNING, message)
    for name, state in standbys:
        if state in ("async", "potential"):
            checkup.add("replication", WARNING, f"commits do not wait for the standby {name}, so do not promote it")
    return True


def _check_pooler(checkup: Checkup, database: PostgresParticipant, pooled: bool, recovery_pooled: bool) -> None:
    if recovery_pooled:
        message = (
            "the second phase goes through a pooler, where transactions that wait for its locks can take all server "
            "connections; set direct to the server's own address, or give the pool "
            f"{database.max_open + database.pool.capacity} server connections for each process"
        )
        checkup.add("pooler", WARNING, message)
    else:
        checkup.add("pooler", OK, "the second phase and recovery bypass the pooler" if pooled else "none is detected")
