"""The messages between the members of a Zab ensemble, and the entries that they replicate.

As in Apache ZooKeeper, the election port carries :class:`Notification`, and the quorum port carries the packets of
discovery, synchronisation and broadcast. Fields have the names of the Zab papers where possible. ``wire`` encodes the
messages in Apache's format.

A zxid is ``epoch << 32 | counter``.
"""

from typing import Final

from quorate.common.mypyc import mypyc_attr

LAST_COUNTER: Final = 0xFFFFFFFF
"""The last counter of an epoch, and the mask of the counter bits in a zxid."""


def epoch_of(zxid: int) -> int:
    return zxid >> 32


def first_zxid(epoch: int) -> int:
    """Return the zxid of an epoch before its first proposal, which NEWLEADER carries."""
    return epoch << 32


@mypyc_attr(acyclic=True)
class ZabEntry:
    """One replicated entry. ``payload`` is opaque to Zab, and the service may cache any value in ``decoded``.

    In a reconfig that a learner receives, the service must set ``config`` to the text of the new configuration.
    """

    __slots__ = ("config", "decoded", "payload", "zxid")

    def __init__(self, zxid: int, payload: bytes, decoded: object = None) -> None:
        self.zxid = zxid
        self.payload = payload
        self.decoded = decoded
        self.config: bytes | None = None

    def __repr__(self) -> str:
        return f"ZabEntry({self.zxid:#x}, {self.payload!r})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ZabEntry) and other.zxid == self.zxid and other.payload == self.payload

    def __hash__(self) -> int:
        return hash((self.zxid, self.payload))


_fields: dict[type, tuple[str, ...]] = {}


def _fields_of(kind: type) -> tuple[str, ...]:
    """Return the field names of a message class. A compiled class has no ``__slots__``."""
    known = _fields.get(kind)
    if known is None:
        known = _fields[kind] = tuple(
            sorted([name for name, member in vars(kind).items() if hasattr(member, "__set__")])
        )
    return known


class Message:
    """The base class of all messages. Equality and repr use the fields, and are too slow for hot paths."""

    __slots__: tuple[str, ...] = ()

    def fields(self) -> tuple[object, ...]:
        return tuple([getattr(self, name) for name in _fields_of(type(self))])

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Message) and type(other) is type(self) and other.fields() == self.fields()

    def __repr__(self) -> str:
        inner = ", ".join(
            f"{name}={value:#x}" if name.endswith("zxid") and isinstance(value, int) else f"{name}={value!r}"
            for name, value in zip(_fields_of(type(self)), self.fields(), strict=True)
        )
        return f"{type(self).__name__}({inner})"


class Vote(Message):
    """The proposed leader, and how recent its history is."""

    __slots__ = ("epoch", "leader", "zxid")

    def __init__(self, leader: int, zxid: int, epoch: int) -> None:
        self.leader = leader
        self.zxid = zxid
        self.epoch = epoch

    def order(self) -> tuple[int, int, int]:
        """Return the sort key: current epoch, then last zxid, then sid."""
        return self.epoch, self.zxid, self.leader


class State:
    """The states of a member in an election (QuorumPeer.ServerState)."""

    LOOKING: Final = 0
    FOLLOWING: Final = 1
    LEADING: Final = 2
    OBSERVING: Final = 3


class Notification(Message):
    """The sender's state and vote, on the election port. ``round`` is its logical clock (electionEpoch).

    ``trailer`` has the bytes after Apache's fields. They belong to the service.
    """

    __slots__ = ("config", "round", "state", "trailer", "version", "vote")

    def __init__(self, state: int, vote: Vote, round: int, version: int = 2, config: bytes = b"") -> None:
        self.state = state
        self.vote = vote
        self.round = round
        self.version = version
        self.config = config
        self.trailer = b""


class FollowerInfo(Message):
    """FOLLOWERINFO or OBSERVERINFO, the first packet of a learner."""

    __slots__ = ("accepted_epoch", "config_version", "observer", "sid")

    def __init__(self, sid: int, accepted_epoch: int, observer: bool, config_version: int = 0) -> None:
        self.sid = sid
        self.accepted_epoch = accepted_epoch
        self.observer = observer
        self.config_version = config_version


class LeaderInfo(Message):
    """LEADERINFO: the epoch that the leader proposes. ``trailer`` is as in :class:`Notification`."""

    __slots__ = ("epoch", "trailer")

    def __init__(self, epoch: int, trailer: bytes = b"") -> None:
        self.epoch = epoch
        self.trailer = trailer


class AckEpoch(Message):
    """The ACKEPOCH message.

    ``current_epoch`` is -1 if the learner had already accepted this epoch; it then counts for no quorum.
    """

    __slots__ = ("current_epoch", "last_zxid")

    def __init__(self, last_zxid: int, current_epoch: int) -> None:
        self.last_zxid = last_zxid
        self.current_epoch = current_epoch


class Diff(Message):
    """DIFF: the proposals that the learner lacks follow."""

    __slots__ = ("zxid",)

    def __init__(self, zxid: int) -> None:
        self.zxid = zxid


class Trunc(Message):
    """TRUNC: discard everything after ``zxid``. Proposals may follow."""

    __slots__ = ("zxid",)

    def __init__(self, zxid: int) -> None:
        self.zxid = zxid


class Snap(Message):
    """SNAP: the service's whole state as of ``zxid`` or slightly later.

    On the learner, ``snapshot`` is the parser that consumed the stream. The leader leaves it None, and its link gets
    the stream from the service when it sends the packet.
    """

    __slots__ = ("snapshot", "zxid")

    def __init__(self, zxid: int, snapshot: object = None) -> None:
        self.zxid = zxid
        self.snapshot = snapshot


class NewLeader(Message):
    """NEWLEADER: the learner has now been sent the leader's history. ``config`` is its newest configuration."""

    __slots__ = ("config", "zxid")

    def __init__(self, zxid: int, config: bytes = b"") -> None:
        self.zxid = zxid
        self.config = config


class UpToDate(Message):
    """UPTODATE: the epoch is established, and the learner may serve clients."""

    __slots__ = ()


class Proposals(Message):
    """Consecutive PROPOSAL packets, or INFORM packets for observers. ``encoded`` caches the bytes for all receivers."""

    __slots__ = ("encoded", "entries", "inform")

    def __init__(self, entries: list[ZabEntry], inform: bool = False) -> None:
        self.entries = entries
        self.inform = inform
        self.encoded: bytes | None = None

    def fields(self) -> tuple[object, ...]:
        return (None, self.entries, self.inform)


class Acks(Message):
    """ACK packets for every zxid from ``first`` to ``last``, within one epoch."""

    __slots__ = ("first", "last")

    def __init__(self, first: int, last: int) -> None:
        self.first = first
        self.last = last


class Commits(Message):
    """COMMIT packets for every zxid from ``first`` to ``last``, within one epoch."""

    __slots__ = ("first", "last")

    def __init__(self, first: int, last: int) -> None:
        self.first = first
        self.last = last


class Activate(Message):
    """COMMITANDACTIVATE: the reconfig ``zxid`` is committed, and the member ``leader`` leads from now on.

    Observers get INFORMANDACTIVATE, which also has the ``entry``.
    """

    __slots__ = ("entry", "leader", "zxid")

    def __init__(self, zxid: int, leader: int, entry: ZabEntry | None = None) -> None:
        self.zxid = zxid
        self.leader = leader
        self.entry = entry


class Ping(Message):
    """PING. In a learner's reply, ``data`` belongs to the service: the sessions touched since the last ping."""

    __slots__ = ("data", "zxid")

    def __init__(self, zxid: int, data: bytes | None = None) -> None:
        self.zxid = zxid
        self.data = data


class Service(Message):
    """A REQUEST, REVALIDATE or SYNC packet. It is opaque to Zab, which delivers it in order with other packets."""

    __slots__ = ("authinfo", "data", "type", "zxid")

    def __init__(
        self, type: int, data: bytes | None, authinfo: tuple[tuple[str, str], ...] | None = None, zxid: int = -1
    ) -> None:
        self.type = type
        self.data = data
        self.authinfo = authinfo
        self.zxid = zxid


REQUEST: Final = 1
REVALIDATE: Final = 6
SYNC: Final = 7

Packet = (
    FollowerInfo
    | LeaderInfo
    | AckEpoch
    | Diff
    | Trunc
    | Snap
    | NewLeader
    | UpToDate
    | Proposals
    | Acks
    | Commits
    | Activate
    | Ping
    | Service
)


def without_covered(messages: list[Message], zxid: int) -> list[Message]:
    """Return the messages that follow a snapshot as of ``zxid``, without the proposals and commits that it includes.

    The leader may commit between its decision to send a snapshot and the start of the stream. Apache's learners would
    apply those transactions a second time, and report a digest mismatch.
    """
    rest: list[Message] = []
    for message in messages:
        if isinstance(message, Proposals):
            if entries := [entry for entry in message.entries if entry.zxid > zxid]:
                rest.append(Proposals(entries, message.inform))
        elif isinstance(message, Commits):
            if message.last > zxid:
                rest.append(Commits(max(message.first, zxid + 1), message.last))
        else:
            rest.append(message)
    return rest
