"""Determines whether a PostgreSQL server's history includes a branch, after a failover or a restore.

A server that has lost the end of its WAL assigns the lost xids again, so ``pg_xact_status`` may describe another
transaction. Each vote therefore records its *position* in the WAL, which lies after the branch's writes and before its
prepare. If the server has the WAL up to there, the xid is still the branch's. If not, the branch is lost.

Sources: the PostgreSQL 15 documentation of "Timelines" and "Recovery Control Functions".
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from quorate.sql.session import SqlError, StatementResult
from quorate.transactions.protocol.flow import Flow

SYSTEM = "(select system_identifier::text from pg_control_system())"
POSITION = (
    "concat_ws(':', (date_part('epoch', pg_postmaster_start_time()) * 1000)::bigint, "
    "left(pg_walfile_name('1/1'), 8), {lsn})"
)
"""The SQL expression for a ``WalPosition``, without the system identifier.

It fails on a standby. Unlike ``pg_control_checkpoint``, it shows a new timeline immediately.
"""
STATE = (
    f"select {POSITION.format(lsn='pg_current_wal_flush_lsn()')} || ':' || {SYSTEM}, pg_last_wal_replay_lsn()::text, "
    "pg_last_wal_receive_lsn() is not null, has_function_privilege('pg_read_file(text)', 'execute')"
)
"""The query for the row that ``History.includes`` needs. Its first column is the server's position."""


def _lsn(text: str) -> int:
    high, _, low = text.partition("/")
    return int(high, 16) << 32 | int(low, 16)


class WalPosition(NamedTuple):
    """A point in a server's WAL. ``started`` is the server's start time, and ``system`` its system identifier."""

    started: str
    timeline: str
    lsn: int
    system: str

    @classmethod
    def parse(cls, text: str) -> WalPosition:
        started, timeline, lsn, system = text.split(":")
        return cls(started, timeline, _lsn(lsn), system)

    @property
    def incarnation(self) -> str:
        return f"{self.system}:{self.timeline}:{self.started}"


class History:
    """The history of one participant's server. ``execute`` runs a statement there."""

    def __init__(self, execute: Callable[[str, str], Flow[StatementResult]]) -> None:
        self._execute = execute
        self._forks: tuple[str, dict[int, int]] = ("", {})
        """A cache: the server's ``WalPosition.incarnation``, and the LSN at which it left each earlier timeline."""

    def includes(self, vote: WalPosition, state: Sequence[Any]) -> Flow[bool | None]:
        """Return whether the server has the WAL up to ``vote``, or None if that cannot be determined."""
        position, replayed, was_standby, may_read = state
        current = WalPosition.parse(position)
        if vote.incarnation == current.incarnation:
            return True
        if vote.system != current.system:
            # After pg_upgrade or a logical migration, the positions are not comparable.
            return None
        # The server has been started again since the vote. The WAL that it wrote after its last recovery is new, so
        # that part cannot contain the vote.
        if vote.lsn > (current.lsn if replayed is None else _lsn(replayed)):
            return False
        if vote.timeline == current.timeline:
            return True
        if int(vote.timeline, 16) > int(current.timeline, 16):
            return False
        forks = (yield from self._read_forks(current)) if may_read == "t" else None
        if forks is not None:
            return vote.lsn <= forks.get(int(vote.timeline, 16), 0)
        # The end of the last recovery marks the timeline fork only if the server recovered as a standby. The recovery
        # from a later crash ends after the fork.
        return True if was_standby == "t" else None

    def _read_forks(self, current: WalPosition) -> Flow[dict[int, int] | None]:
        incarnation, forks = self._forks
        if incarnation != current.incarnation:
            try:
                result = yield from self._execute(
                    f"select pg_read_file('pg_wal/{current.timeline}.history')", "timeline history"
                )
            except SqlError:
                return None
            lines = [line.split() for line in result.rows[0][0].splitlines()]
            forks = {int(words[0]): _lsn(words[1]) for words in lines if words and words[0].isdigit()}
            self._forks = (current.incarnation, forks)
        return forks
