"""The state that a member's roles share: its epochs, configurations and history, and its output for the driver.

A role never uses the disk or the network. It appends to ``writes``, ``events`` and the outbox, and the driver collects
them with :meth:`quorate.servers.consensus.zab.peer.Peer.drain`.
"""

from collections.abc import Hashable

from quorate.servers.consensus.contract import Outbox
from quorate.servers.consensus.zab.configuration import Configuration
from quorate.servers.consensus.zab.history import History
from quorate.servers.consensus.zab.messages import Message, Service, ZabEntry, epoch_of


class ZabSettings:
    """The settings with which a member starts. The time attributes are in nanoseconds."""

    __slots__ = ("active", "connect_limit", "init_limit", "pending", "reconfigurable", "sid", "sync_limit", "tick")

    def __init__(
        self,
        sid: int,
        active: Configuration,
        tick: int,
        init_limit: int,
        sync_limit: int,
        connect_limit: int = 0,
        reconfigurable: bool = False,
        pending: Configuration | None = None,
    ) -> None:
        """Create the settings.

        Args:
            sid: This member's id.
            active: The stored active configuration.
            tick: The length of a tick, in nanoseconds.
            init_limit: initLimit, in ticks.
            sync_limit: syncLimit, in ticks.
            connect_limit: The ticks allowed for reaching an elected leader; 0 means ``init_limit``.
            reconfigurable: reconfigEnabled. If it is False, the member keeps ``active`` whatever others send.
            pending: The stored pending configuration, which is newer than ``active``.
        """
        self.sid = sid
        self.active = active
        self.tick = tick
        self.init_limit = init_limit * tick
        self.sync_limit = sync_limit * tick
        self.connect_limit = (connect_limit or init_limit) * tick
        self.reconfigurable = reconfigurable
        self.pending = pending


# ---- writes: the driver executes them in order, and reports each with persisted(token)


class Append(Message):
    """Append the entries to the log and sync it."""

    __slots__ = ("entries", "token")

    def __init__(self, entries: list[ZabEntry], token: int) -> None:
        self.entries = entries
        self.token = token


class Truncate(Message):
    """Durably truncate the log after ``zxid``."""

    __slots__ = ("token", "zxid")

    def __init__(self, zxid: int, token: int) -> None:
        self.zxid = zxid
        self.token = token


class StoreAcceptedEpoch(Message):
    """Make the accepted epoch (f.p of the paper) durable."""

    __slots__ = ("epoch", "token")

    def __init__(self, epoch: int, token: int) -> None:
        self.epoch = epoch
        self.token = token


class StoreCurrentEpoch(Message):
    """Make the current epoch (f.a of the paper) durable."""

    __slots__ = ("epoch", "token")

    def __init__(self, epoch: int, token: int) -> None:
        self.epoch = epoch
        self.token = token


class StoreConfiguration(Message):
    """Make the active configuration durable, and then the pending one. The links must follow them as well."""

    __slots__ = ("active", "pending", "token")

    def __init__(self, active: Configuration, pending: Configuration | None, token: int) -> None:
        self.active = active
        self.pending = pending
        self.token = token


class InstallSnapshot(Message):
    """Durably replace the whole history with ``snapshot`` (the state as of ``zxid``) and the ``entries`` after it.

    The write must be atomic: the old history may contain committed entries, which must not be lost before the new one
    is durable.
    """

    __slots__ = ("entries", "snapshot", "token", "zxid")

    def __init__(self, zxid: int, snapshot: object, entries: list[ZabEntry], token: int) -> None:
        self.zxid = zxid
        self.snapshot = snapshot
        self.entries = entries
        self.token = token


WriteRequest = Append | Truncate | StoreAcceptedEpoch | StoreCurrentEpoch | StoreConfiguration | InstallSnapshot


# ---- events for the service, in order; a ZabEntry among them is a committed entry to apply


class RoleChange(Message):
    """The member's new role. ``serving`` is true once its epoch is established and its history committed.

    ``leader`` is the leader's sid, or -1 while LOOKING. ``state`` is a value of ``messages.State``.
    """

    __slots__ = ("epoch", "leader", "serving", "state")

    def __init__(self, state: int, leader: int, epoch: int, serving: bool) -> None:
        self.state = state
        self.leader = leader
        self.epoch = epoch
        self.serving = serving


class Adopt(Message):
    """The leader sent its whole state. The service must replace its own with ``snapshot``, as of ``zxid``."""

    __slots__ = ("snapshot", "zxid")

    def __init__(self, zxid: int, snapshot: object) -> None:
        self.zxid = zxid
        self.snapshot = snapshot


class Received(Message):
    """A service message arrived on ``link``, from a learner or from the leader."""

    __slots__ = ("link", "message")

    def __init__(self, link: int, message: Service) -> None:
        self.link = link
        self.message = message


class Touched(Message):
    """A learner replied to a ping. ``data`` has the sessions that its clients touched, in the service's format."""

    __slots__ = ("data", "link")

    def __init__(self, link: int, data: bytes) -> None:
        self.link = link
        self.data = data


class LearnerLost(Message):
    """The leader's link to a learner was closed."""

    __slots__ = ("link",)

    def __init__(self, link: int) -> None:
        self.link = link


class Synced(Message):
    """The leader has committed and applied exactly the entries proposed before ``sync`` was called with this key.

    In events for the service, ``link`` is 0.
    """

    __slots__ = ("key", "link")

    def __init__(self, link: int, key: Hashable) -> None:
        self.link = link
        self.key = key


ServiceEvent = ZabEntry | RoleChange | Adopt | Received | Touched | LearnerLost | Synced


class ZabReplica:
    """One member's Zab state, and the outputs that its roles fill."""

    __slots__ = (
        "accepted_epoch",
        "active",
        "current_epoch",
        "disconnects",
        "events",
        "history",
        "incomplete",
        "lost",
        "outbox",
        "pending",
        "settings",
        "writes",
    )

    def __init__(
        self,
        settings: ZabSettings,
        history: History,
        accepted_epoch: int,
        current_epoch: int,
        outbox: Outbox[Message],
    ) -> None:
        self.settings = settings
        self.history = history
        self.accepted_epoch = accepted_epoch
        """The accepted epoch (f.p in the paper).

        No leader of an older epoch is followed. Its write may still be pending.
        """
        self.current_epoch = current_epoch
        """The current epoch (f.a in the paper): this member's log starts with the history of that epoch's leader."""
        self.active = settings.active
        """The newest configuration that is known to be committed."""
        self.pending = settings.pending
        """A newer configuration that may be committed. It is stored before the entry that holds it."""
        self.incomplete = False
        """True if the disk has lost part of the history, and no leader has replaced it yet."""
        self.lost = 0
        """The last zxid that an incomplete member is known to have had, or 0."""
        self.outbox = outbox
        self.writes: list[WriteRequest] = []
        self.events: list[ServiceEvent] = []
        self.disconnects: list[int] = []

    def mark_incomplete(self, lost: int = 0) -> None:
        """Record, before the first election, that the disk has lost part of the history, up to ``lost`` if known.

        The current epoch may then certify a history that no longer exists. It falls back to the epoch of the last
        remaining transaction, which was this member's current epoch when it logged that transaction.
        """
        self.incomplete, self.lost = True, lost
        self.current_epoch = min(self.current_epoch, epoch_of(self.history.last))

    def accept_epoch(self, epoch: int) -> int:
        """Accept an epoch. Return the token of its write."""
        assert epoch > self.accepted_epoch
        self.accepted_epoch = epoch
        token = self.outbox.token()
        self.writes.append(StoreAcceptedEpoch(epoch, token))
        return token

    def enter_epoch(self, epoch: int) -> int:
        """Set the current epoch, whose initial history must already be durable. Return the token of the write."""
        assert self.outbox.durable == self.outbox.issued, (
            "the history must be durable before the current epoch is written"
        )
        assert epoch <= self.accepted_epoch
        if epoch == self.current_epoch and not self.incomplete:
            return self.outbox.durable
        self.current_epoch = epoch
        self.incomplete, self.lost = False, 0
        token = self.outbox.token()
        self.writes.append(StoreCurrentEpoch(epoch, token))
        return token

    def set_pending(self, pending: Configuration | None) -> None:
        """Replace the pending configuration. One that is not newer than the active configuration counts as None."""
        self._configure(self.active, pending)

    def activate(self, committed: Configuration) -> None:
        """Make a committed configuration the active one."""
        assert committed.version > self.active.version
        self._configure(committed, self.pending)

    def _configure(self, active: Configuration, pending: Configuration | None) -> None:
        if pending is not None and pending.version <= active.version:
            pending = None
        if (active, pending) != (self.active, self.pending):
            self.active, self.pending = active, pending
            self.writes.append(StoreConfiguration(active, pending, self.outbox.token()))

    def append(self, entries: list[ZabEntry]) -> int:
        token = self.outbox.token()
        self.writes.append(Append(entries, token))
        return token
