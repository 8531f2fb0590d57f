"""The checks of a MariaDB or MySQL participant."""

from collections.abc import Mapping
from typing import Any

from quorate.common.time_units import DAY, SECOND
from quorate.sql.session import SqlError
from quorate.transactions.admin.doctor.report import ERROR, OK, WARNING, Checkup
from quorate.transactions.admin.doctor.sql import Rows, add_warnings, check_timeouts, promise, rows_from, rows_on
from quorate.transactions.participants.mysql import MySQLParticipant
from quorate.transactions.participants.pool import Pool
from quorate.transactions.participants.xa import XaParticipant
from quorate.transactions.protocol.flow import Flow

SEMI_SYNC_TIMEOUT_MIN = 1 * DAY
"""A semi-synchronous timeout of at least this length counts as infinite."""
_TIMEOUTS = {"wait_timeout": 1, "idle_transaction_timeout": 1, "max_statement_time": 1, "max_execution_time": 1000}
"""The timeout settings of MariaDB and MySQL, each with its units per second."""
_SEMI_SYNC = "rpl_semi_sync_source_"
_DENIED = ("1227", "1142", "1044")
_THREADS_RUNNING = slice(10, 12)
"""The columns of SHOW REPLICA STATUS that say whether the two replication threads run."""


def examine(checkup: Checkup, database: XaParticipant, own: Pool, timeout: float) -> Flow[None]:
    """Check the server.

    The pool ``own`` opens connections in the same way as transactions do. It is needed because the connections of
    recovery may have different settings.
    """
    settings, proxied = yield from own.use(_settings)
    if settings["read_only"] != "OFF":
        checkup.add("replication", ERROR, "the server is read only, expected the writable source")
        return
    needed, connected = (int(settings.get(_SEMI_SYNC + name, 1)) for name in ("wait_for_replica_count", "clients"))
    if connected < needed and settings[_SEMI_SYNC + "status"] == "ON":
        # Stop here. ``check_server`` writes to the binary log, so it would wait for the missing replicas too.
        message = f"{connected} of {needed} semi-synchronous replicas are connected, so commits wait"
        checkup.add("replication", ERROR, message)
        return
    yield from database.check_server()
    checkup.add("setup", OK, f"version {settings['version']}, with transactional tables and the witness table")
    durable = _check_durability(checkup, settings)
    synchronous = _check_replication(checkup, settings)
    sources = yield from _if_allowed(database.pool, "SHOW REPLICA STATUS")
    if any("Yes" in row[_THREADS_RUNNING] for row in sources or ()):
        message = "the server is a writable replica, so recovery could end its source's branches here; set read_only"
        checkup.add("replication", ERROR, message)
    check_timeouts(checkup, {name: float(settings.get(name, 0)) / unit for name, unit in _TIMEOUTS.items()}, timeout)
    proxy = "a proxy is in between, which is untested; it must keep each connection on one session of the source"
    add_warnings(checkup, "pooler", [proxy] if proxied else [], "none is detected")
    yield from _check_privileges(checkup, database, sources is not None)
    if settings["log_bin"] == "ON":
        message = (
            "it has a branch's rows from the prepare on, so its readers, such as Debezium, see the rows of aborted "
            "branches and never retract them"
        )
        checkup.add("binary log", WARNING, message)
    condition = "the promoted replica has received the most, and has applied its relay log"
    if settings.get("group_replication_group_name"):
        promise(checkup, durable, None, "Group Replication is untested")
    else:
        promise(checkup, durable, synchronous, condition)


def _settings(session: Any) -> Flow[tuple[dict[str, str], bool]]:
    """Return the session's variables with the semi-synchronous status, and True if it goes through a proxy."""
    rows = [
        *(yield from rows_on(session, "SHOW VARIABLES")),
        *(yield from rows_on(session, "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync%'")),
    ]
    ((connection,),) = yield from rows_on(session, "SELECT CONNECTION_ID()")
    # Normalize the names, because MariaDB and MySQL's older plugin say "master" and "slave".
    settings = {
        str(name).lower().replace("master", "source").replace("slave", "replica"): value for name, value in rows
    }
    return settings, int(connection) != session.connection.thread_id()


def _if_allowed(pool: Pool, statement: str) -> Flow[Rows | None]:
    try:
        return (yield from rows_from(pool, statement))
    except SqlError as error:
        if error.code not in _DENIED:
            raise
        return None


def _check_durability(checkup: Checkup, settings: Mapping[str, str]) -> bool:
    flush = settings["innodb_flush_log_at_trx_commit"]
    if flush in ("0", "2"):
        message = f"innodb_flush_log_at_trx_commit is {flush}, so a power failure loses prepared branches; expected 1"
        checkup.add("durability", ERROR, message)
    elif settings["log_bin"] == "ON" and settings["sync_binlog"] != "1":
        message = f"sync_binlog is {settings['sync_binlog']}, so a power failure can lose the end of the binary log"
        checkup.add("durability", WARNING, f"{message}; expected 1")
    else:
        checkup.add("durability", OK, "each commit is flushed to disk")
        return True
    return False


def _check_replication(checkup: Checkup, settings: Mapping[str, str]) -> bool:
    """Return True if prepares and commits wait for a replica, and keep waiting if no replica responds."""
    if settings["log_bin"] != "ON":
        checkup.add("replication", OK, "the binary log is off, so there is no replica")
        return False
    semi = {name.removeprefix(_SEMI_SYNC): value for name, value in settings.items() if name.startswith(_SEMI_SYNC)}
    if semi.get("enabled") != "ON":
        checkup.add("replication", WARNING, "any replica is asynchronous, because semi-synchronous replication is off")
        return False
    warnings = []
    seconds = int(semi["timeout"]) / 1000
    if semi["status"] != "ON":
        warnings.append("semi-synchronous replication has fallen back to asynchronous, because no replica responded")
    if seconds < SEMI_SYNC_TIMEOUT_MIN // SECOND:
        warnings.append(
            f"after the semi-synchronous timeout of {seconds:g} s, commits silently stop waiting for a replica; "
            f"expected {SEMI_SYNC_TIMEOUT_MIN // SECOND} s or more"
        )
    if semi.get("wait_no_replica") == "OFF":
        warnings.append("commits stop waiting when the replicas disconnect; expected wait_no_replica (or _slave) ON")
    synchronous = not warnings
    if semi["wait_point"] != "AFTER_SYNC":
        # On MariaDB, the participant compensates for this wait point with an extra commit after each prepare.
        is_mariadb = "MariaDB" in settings["version"]
        synchronous = synchronous and is_mariadb
        warnings.append(
            f"the semi-synchronous wait point is {semi['wait_point']}, so commits are visible before a replica has "
            f"them{', and each vote costs another commit' if is_mariadb else ''}; expected AFTER_SYNC"
        )
    add_warnings(checkup, "replication", warnings, f"semi-synchronous, at AFTER_SYNC, with a timeout of {seconds:g} s")
    return synchronous


def _check_privileges(checkup: Checkup, database: XaParticipant, sees_sources: bool) -> Flow[None]:
    """Report the optional privileges. ``check_server`` has already checked those that recovery needs."""
    is_mysql = isinstance(database, MySQLParticipant)
    probes = {"PROCESS": "information_schema.INNODB_TRX"}
    if is_mysql:
        probes["SELECT on performance_schema"] = "performance_schema.data_locks"
    warnings = []
    for privilege, table in probes.items():
        if (yield from _if_allowed(database.pool, f"SELECT 1 FROM {table} LIMIT 1")) is None:
            warnings.append(f"recovery's user lacks {privilege}, so `quorate txn describe` cannot show locks")
    if not sees_sources:
        privilege = "REPLICATION CLIENT" if is_mysql else "REPLICA MONITOR"
        warnings.append(f"recovery's user lacks {privilege}, so recovery cannot detect a writable replica")
    add_warnings(checkup, "privileges", warnings, "recovery's user has all that it needs")
