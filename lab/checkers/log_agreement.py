"""The invariants of a replicated log, checked at every step that the caller reports.

The names are those of the Zab papers, where they have one:

- *agreement, total order*: All members apply the same sequence of entries, each from the end of its own state.
- *integrity*: Every applied entry was proposed, with that zxid and payload, by the leader of its epoch.
- *primary order*: An epoch's entries follow its leader's initial history, in the order of their proposals.
- *leadership*: An epoch has at most one established leader.
- *durability*: Every entry that was acknowledged to a client, or applied by any member, is in the initial history of
  every later epoch.

All calls take constant time. A violation raises :class:`LogInvariantError`.
"""

from collections.abc import Collection

from quorate.servers.consensus.zab.history import follows
from quorate.servers.consensus.zab.messages import epoch_of, first_zxid


class LogInvariantError(AssertionError):
    """An invariant was violated. The message names the invariant, the member and the zxid."""


class LogAgreement:
    """The checker for one ensemble. Members are identified by sid, and the zxid 0 is the empty history."""

    def __init__(self, voters: Collection[int]) -> None:
        self._voters = frozenset(voters)
        self._log: list[tuple[int, bytes]] = [(0, b"")]
        """The single history: every entry that any member has applied, in order."""
        self._positions = {0: 0}
        """The index in the log of each zxid."""
        self._applied: dict[int, int] = {}
        """The index of the last entry in each member's state."""
        self._proposed: dict[int, bytes] = {}
        self._leaders: dict[int, tuple[int, int]] = {}
        """The leader and the end of the initial history of each established epoch."""
        self._newest = 0
        self._acknowledged = 0
        """The largest zxid that was acknowledged to a client."""

    def log(self) -> list[tuple[int, bytes]]:
        """Return ``(zxid, payload)`` of every entry that any member has applied, in order."""
        return self._log[1:]

    def committed(self, zxid: int) -> bool:
        """Return whether any member has applied this entry."""
        return zxid in self._positions

    # ---- Entries

    def proposed(self, sid: int, zxid: int, payload: bytes) -> None:
        known = self._proposed.get(zxid)
        if known is not None and not (len(self._voters) == 1 and zxid not in self._positions):
            raise LogInvariantError(f"zxids: member {sid} proposes {zxid:#x} a second time")
        self._proposed[zxid] = payload

    def applied(self, sid: int, zxid: int, payload: bytes) -> None:
        """Check that the member may apply this entry next."""
        log = self._log
        position = self._applied.get(sid, 0) + 1
        if position < len(log):
            if log[position] != (zxid, payload):
                what = "another payload" if log[position][0] == zxid else f"{log[position][0]:#x}"
                raise LogInvariantError(
                    f"agreement: member {sid} applies {zxid:#x} after {log[position - 1][0]:#x}, where others applied "
                    f"{what}"
                )
        else:
            self._extend(sid, zxid, payload)
        self._applied[sid] = position

    def _extend(self, sid: int, zxid: int, payload: bytes) -> None:
        before = self._log[-1][0]
        if not follows(before, zxid):
            raise LogInvariantError(f"total order: member {sid} applies {zxid:#x} after {before:#x}")
        if self._proposed.get(zxid) != payload:
            raise LogInvariantError(
                f"integrity: member {sid} applies {zxid:#x}, which was never proposed with that payload"
            )
        epoch = epoch_of(zxid)
        leader = self._leaders.get(epoch)
        if leader is not None and zxid == first_zxid(epoch) + 1 and leader[1] != before:
            raise LogInvariantError(
                f"primary order: member {sid} applies {zxid:#x} after {before:#x}, its leader began after "
                f"{leader[1]:#x}"
            )
        if epoch < self._newest:
            raise LogInvariantError(
                f"durability: member {sid} applies {zxid:#x} first, when epoch {self._newest} began without it"
            )
        self._positions[zxid] = len(self._log)
        self._log.append((zxid, payload))

    def acknowledged(self, zxid: int) -> None:
        """Check an entry whose operation was acknowledged to a client."""
        if zxid not in self._positions:
            raise LogInvariantError(f"durability: {zxid:#x} is acknowledged, but no member has applied it")
        self._acknowledged = max(self._acknowledged, zxid)

    # ---- States

    def restarted(self, sid: int, zxid: int) -> None:
        """Check a member that recovered a state that ends with ``zxid``."""
        self._applied[sid] = self._position_of(sid, zxid, "recovers")

    def adopted(self, sid: int, zxid: int) -> None:
        """Check a member that installed another member's state, which ends with ``zxid``."""
        self._applied[sid] = self._position_of(sid, zxid, "adopts")

    def _position_of(self, sid: int, zxid: int, does: str) -> int:
        position = self._positions.get(zxid)
        if position is None and not zxid & 0xFFFFFFFF:
            # The zxid with counter 0 stands for all entries before its epoch.
            position = max((position for other, position in self._positions.items() if other < zxid), default=0)
        if position is None:
            raise LogInvariantError(f"agreement: member {sid} {does} a state as of {zxid:#x}, which no member applied")
        return position

    # ---- Roles

    def established(self, sid: int, epoch: int, zxid: int) -> None:
        """Check a new leader of ``epoch``, which commits an initial history that ends with ``zxid``."""
        if epoch in self._leaders:
            raise LogInvariantError(f"leadership: members {self._leaders[epoch][0]} and {sid} both lead epoch {epoch}")
        missing = [
            other for other, _ in self._log[self._position_of(sid, zxid, "leads from") + 1 :] if epoch_of(other) < epoch
        ]
        if missing:
            raise LogInvariantError(
                f"durability: leader {sid} of epoch {epoch} begins after {zxid:#x}, without {missing[0]:#x}, which "
                "is applied"
            )
        self._leaders[epoch] = sid, zxid
        self._newest = max(self._newest, epoch)

    def serving(self, sid: int, leader: int, epoch: int, zxid: int) -> None:
        """Check a learner that starts serving with a state that ends with ``zxid``."""
        known = self._leaders.get(epoch)
        if known is None:
            raise LogInvariantError(f"leadership: learner {sid} serves in epoch {epoch}, which is not established")
        if known[0] != leader:
            raise LogInvariantError(
                f"leadership: learner {sid} says that {leader} leads epoch {epoch}, but {known[0]} does"
            )
        if self._position_of(sid, zxid, "serves") < self._position_of(sid, known[1], "serves"):
            raise LogInvariantError(
                f"durability: learner {sid} serves in epoch {epoch} from {zxid:#x}, before its initial history "
                f"{known[1]:#x}"
            )
