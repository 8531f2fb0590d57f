"""The members of a classic group, with their leader, their common protocols and their pending JoinGroup requests."""

from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message

Protocols = tuple[tuple[str, bytes], ...]
"""A member's protocols in order of preference, each as its name and opaque metadata."""

NEVER = 1 << 63


class ClassicMember:
    """A member of a classic group. Timeouts are milliseconds. ``deadline`` is nanoseconds of the monotonic clock."""

    __slots__ = (
        "assignment",
        "client_id",
        "deadline",
        "host",
        "id",
        "instance_id",
        "is_new",
        "joining",
        "protocols",
        "rebalance_timeout",
        "session_timeout",
        "syncing",
    )

    def __init__(
        self,
        id: str,
        instance_id: str | None,
        client_id: str,
        host: str,
        rebalance_timeout: int,
        session_timeout: int,
        protocols: Protocols,
        assignment: bytes = b"",
    ) -> None:
        self.id = id
        self.instance_id = instance_id
        """The ``group.instance.id`` of a static member."""
        self.client_id = client_id
        self.host = host
        self.rebalance_timeout = rebalance_timeout
        self.session_timeout = session_timeout
        self.protocols = protocols
        self.assignment = assignment
        self.joining: object = None
        """The pending JoinGroup request, or None. ``syncing`` is the pending SyncGroup request."""
        self.syncing: object = None
        self.is_new = False
        """True until the member is part of a generation.

        If the client gives up before that, the coordinator finds out only through a timeout.
        """
        self.deadline = NEVER
        """The time at which its session expires."""

    def metadata(self, protocol: str | None) -> bytes:
        for name, metadata in self.protocols:
            if name == protocol:
                return metadata
        return b""


class ClassicMembers:
    """The members of a group, in the order in which they joined.

    Change a member's ``protocols`` and ``joining`` only through these methods, which keep counts of them.
    """

    __slots__ = ("_supported", "by_id", "joining", "leader", "static")

    def __init__(self) -> None:
        self.by_id: dict[str, ClassicMember] = {}
        self.static: dict[str, str] = {}
        """Member ids, by ``group.instance.id``."""
        self.leader: str | None = None
        self.joining = 0
        """The number of members with a pending JoinGroup request."""
        self._supported: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self.by_id)

    def add(self, member: ClassicMember, request: object = None) -> None:
        assert member.id not in self.by_id
        if member.instance_id is not None:
            assert member.instance_id not in self.static
            self.static[member.instance_id] = member.id
        self.by_id[member.id] = member
        self._count(member.protocols, 1)
        if self.leader is None:
            self.leader = member.id
        self.set_joining(member, request)

    def remove(self, member_id: str) -> ClassicMember | None:
        """Remove and return a member, or None if it is unknown. The caller must first answer its pending requests."""
        member = self.by_id.pop(member_id, None)
        if member is None:
            return None
        self._count(member.protocols, -1)
        self.set_joining(member, None)
        if member.instance_id is not None:
            del self.static[member.instance_id]
        if self.leader == member_id:
            self.leader = next(iter(self.by_id), None)
        return member

    def rename(self, member: ClassicMember, member_id: str) -> None:
        """Give a new member id to a static member that has rejoined."""
        assert member.instance_id is not None
        del self.by_id[member.id]
        if self.leader == member.id:
            self.leader = member_id
        member.id = member_id
        self.by_id[member_id] = member
        self.static[member.instance_id] = member_id

    def set_protocols(self, member: ClassicMember, protocols: Protocols) -> None:
        self._count(member.protocols, -1)
        member.protocols = protocols
        self._count(protocols, 1)

    def set_joining(self, member: ClassicMember, request: object) -> None:
        """Set the member's pending JoinGroup request, or None once it has its response."""
        self.joining += (request is not None) - (member.joining is not None)
        member.joining = request

    def supports_any(self, protocols: Protocols) -> bool:
        """Return whether all members support one of ``protocols``."""
        supported, members = self._supported, len(self.by_id)
        return any(supported.get(name, 0) == members for name, _ in protocols)

    def choose_protocol(self) -> str:
        """Return the most popular of the protocols that all members support. Raises ValueError without members."""
        supported, members = self._supported, len(self.by_id)
        votes: dict[str, int] = {}
        for member in self.by_id.values():
            for name, _ in member.protocols:
                if supported[name] == members:
                    votes[name] = votes.get(name, 0) + 1
                    break
        return max(votes, key=votes.__getitem__)

    def elect_joined(self) -> bool:
        """Make sure that the leader is a member that has rejoined. Return False if no member has."""
        if not self.joining:
            return False
        if self.leader is None or self.by_id[self.leader].joining is None:
            self.leader = next(member.id for member in self.by_id.values() if member.joining is not None)
        return True

    def check(self, member_id: str, instance_id: str | None) -> ClassicMember:
        """Return the member.

        Raises:
            KafkaError: UNKNOWN_MEMBER_ID, or FENCED_INSTANCE_ID if another member has replaced the static member.
        """
        if instance_id is not None:
            current = self.static.get(instance_id)
            if current is not None and current != member_id:
                raise KafkaError(ErrorCode.FENCED_INSTANCE_ID)
            if current is None:
                raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
        member = self.by_id.get(member_id)
        if member is None:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
        return member

    def describe_members(self, protocol: str | None) -> list[Message]:
        """Return the member list for the leader's JoinGroup response."""
        return [
            {
                "member_id": member.id,
                "group_instance_id": member.instance_id,
                "metadata": member.metadata(protocol),
            }
            for member in self.by_id.values()
        ]

    def _count(self, protocols: Protocols, change: int) -> None:
        supported = self._supported
        for name, _ in protocols:
            count = supported.get(name, 0) + change
            if count:
                supported[name] = count
            else:
                del supported[name]
