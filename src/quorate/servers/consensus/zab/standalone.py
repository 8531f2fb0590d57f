"""The core of a standalone server, where an entry is committed as soon as it is durable.

It has the methods of ``peer.Peer`` that a server without peers needs. Like a standalone Apache server, it stays in the
epoch of its last transaction and keeps no epoch files.
"""

from collections.abc import Hashable

from quorate.errors import LocalProtocolError
from quorate.servers.consensus.contract import NEVER, Outbox
from quorate.servers.consensus.zab.configuration import Configuration
from quorate.servers.consensus.zab.history import History
from quorate.servers.consensus.zab.messages import Message, Service, State, ZabEntry, epoch_of
from quorate.servers.consensus.zab.peer import ZabOutput
from quorate.servers.consensus.zab.replica import (
    Adopt,
    Append,
    InstallSnapshot,
    RoleChange,
    ServiceEvent,
    StoreAcceptedEpoch,
    StoreCurrentEpoch,
    Synced,
    WriteRequest,
)


class Standalone:
    """The core of a standalone server."""

    def __init__(self, base: int, tail: list[ZabEntry], window: int) -> None:
        """Create the core. The arguments are those of ``peer.Peer``, but the tail counts as committed."""
        self.outbox: Outbox[Message] = Outbox()
        self.history = History(base, tail, window)
        self.reason = ""
        self.leading = False
        self.following = False
        self._started = False
        self.next_zxid = self.history.last + 1
        self._proposed: list[ZabEntry] = []
        self._logged: list[tuple[int, int]] = []
        self._writes: list[WriteRequest] = []
        self._events: list[ServiceEvent] = []
        self._syncs: list[tuple[int, Synced]] = []

    def recovering(self) -> int:
        """Return the token of the write that makes the recovered state durable. See ``peer.Peer.recovering``."""
        return self.outbox.token()

    def start(self, now: int) -> None:
        """Start serving once the recovered state is durable. Clients must not see data that a power loss could undo."""
        self._started = True
        self._consider_serving()

    def _consider_serving(self) -> None:
        if self._started and not self.leading and self.outbox.durable == self.outbox.issued:
            self._events.extend(self.history.commit(self.history.last))
            self._events.append(RoleChange(State.LEADING, 0, self.epoch, True))
            self.leading = True

    def replace(self, zxid: int, snapshot: object) -> None:
        """Replace the history with ``snapshot``, the state as of ``zxid``, which must be in a later epoch.

        Serving stops until the snapshot is durable. Uncommitted proposals are never acknowledged.
        """
        epoch, token = epoch_of(zxid), self.outbox.token
        assert epoch > self.epoch, "a restored state must not reuse zxids"
        self.leading = False
        self.reason = "a snapshot is being restored"
        self.history = self.history.replacement(zxid)
        self.next_zxid = zxid + 1
        self._proposed, self._logged, self._syncs = [], [], []
        # In this order, recovery accepts every prefix of the writes.
        self._writes += (
            StoreAcceptedEpoch(epoch, token()),
            InstallSnapshot(zxid, snapshot, [], token()),
            StoreCurrentEpoch(epoch, token()),
        )
        self._events += (RoleChange(State.LOOKING, -1, 0, False), Adopt(zxid, snapshot))

    def tick(self, now: int) -> None:
        """Do nothing: a standalone core has no timeouts."""

    def deadline(self) -> int:
        return NEVER

    @property
    def epoch(self) -> int:
        return epoch_of(self.next_zxid - 1)

    def propose(self, payload: bytes, decoded: object = None) -> int:
        zxid = self.next_zxid
        self.next_zxid = zxid + 1
        entry = ZabEntry(zxid, payload, decoded)
        self.history.append(entry)
        self._proposed.append(entry)
        return zxid

    def sync(self, link: int, key: Hashable) -> None:
        event = Synced(link, key)
        if self.history.last <= self.history.committed:
            self._events.append(event)
        else:
            self._syncs.append((self.history.last, event))

    def reconfigure(self, payload: bytes, decoded: object, configuration: Configuration) -> int:
        raise LocalProtocolError("a standalone server has no configuration")

    def send_to_leader(self, message: Service) -> None:
        raise LocalProtocolError("a standalone server has no leader")

    def send_to_learner(self, link: int, message: Service) -> None:
        raise LocalProtocolError("a standalone server has no learners")

    def persisted(self, token: int) -> None:
        self.outbox.persisted(token)
        self._consider_serving()
        committed = 0
        logged = self._logged
        while logged and logged[0][0] <= token:
            committed = logged.pop(0)[1]
        if committed:
            # Keep each sync in its position: its session may have written since, and gets its replies in order.
            while self._syncs and self._syncs[0][0] <= committed:
                zxid, event = self._syncs.pop(0)
                self._events.extend(self.history.commit(zxid))
                self._events.append(event)
            self._events.extend(self.history.commit(committed))

    def open_writes(self) -> tuple[int, int]:
        logged = self._logged
        return len(self._proposed), logged[-1][1] - self.history.committed if logged else 0

    def drain(self, hold: bool = False) -> ZabOutput:
        if self._proposed and not hold:
            token = self.outbox.token()
            self._writes.append(Append(self._proposed, token))
            self._logged.append((token, self._proposed[-1].zxid))
            self._proposed = []
        drained = ZabOutput(self._writes, self._events, {}, [], None)
        self._writes, self._events = [], []
        return drained
