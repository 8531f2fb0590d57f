"""The members of one classic group: who leads, which protocols all of them support, who waits for the next generation."""

from quorate.kafka.protocol import ErrorCode, KafkaError, Message

Protocols = tuple[tuple[str, bytes], ...]
"""What a member supports, the one it likes best first: (name, metadata), the metadata opaque."""

NEVER = 1 << 63


class ClassicMember:
    """Timeouts are in milliseconds, ``deadline`` is in nanoseconds of the monotonic clock."""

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
        """``group.instance.id`` of a static member."""
        self.client_id = client_id
        self.host = host
        self.rebalance_timeout = rebalance_timeout
        self.session_timeout = session_timeout
        self.protocols = protocols
        self.assignment = assignment
        self.joining: object = None
        """The JoinGroup request that waits for its answer, None without one; ``syncing``: likewise the SyncGroup request."""
        self.syncing: object = None
        self.is_new = False
        """It has not got its member id yet, or no generation since: if it gives up, the group learns of it only by time."""
        self.deadline = NEVER
        """When its session ends."""

    def metadata(self, protocol: str | None) -> bytes:
        for name, metadata in self.protocols:
            if name == protocol:
                return metadata
        return b""


class ClassicMembers:
    """In the order in which they came. Change a member's protocols and its ``joining`` only by the methods here, which count them."""

    __slots__ = ("_supported", "by_id", "joining", "leader", "static")

    def __init__(self) -> None:
        self.by_id: dict[str, ClassicMember] = {}
        self.static: dict[str, str] = {}
        """Member ids by ``group.instance.id``."""
        self.leader: str | None = None
        self.joining = 0
        """How many have a JoinGroup request that waits."""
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
        """Without its answers: answer what waits before. None if there is no such member."""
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
        """A static member came back under a new member id."""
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
        """``request``: the JoinGroup request that waits from now on; None when it has its answer."""
        self.joining += (request is not None) - (member.joining is not None)
        member.joining = request

    def supports_any(self, protocols: Protocols) -> bool:
        """Whether all members support one of ``protocols``."""
        supported, members = self._supported, len(self.by_id)
        return any(supported.get(name, 0) == members for name, _ in protocols)

    def choose_protocol(self) -> str:
        """Of the protocols that all members support, the one that most of them like best. Raises ValueError without members."""
        supported, members = self._supported, len(self.by_id)
        votes: dict[str, int] = {}
        for member in self.by_id.values():
            for name, _ in member.protocols:
                if supported[name] == members:
                    votes[name] = votes.get(name, 0) + 1
                    break
        return max(votes, key=votes.__getitem__)

    def elect_joined(self) -> bool:
        """See that the leader is one who joins the next generation; False if nobody does."""
        if not self.joining:
            return False
        if self.leader is None or self.by_id[self.leader].joining is None:
            self.leader = next(member.id for member in self.by_id.values() if member.joining is not None)
        return True

    def check(self, member_id: str, instance_id: str | None) -> ClassicMember:
        """Raises KafkaError: UNKNOWN_MEMBER_ID, or FENCED_INSTANCE_ID if another one has taken the static member's place."""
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
        """For the leader's JoinGroup answer."""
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
