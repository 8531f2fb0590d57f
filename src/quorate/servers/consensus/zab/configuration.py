"""The members of an ensemble and the rule for its quorums (QuorumVerifier.java), and their text form.

The same text is in votes, in NEWLEADER, in reconfig transactions and in ``/zookeeper/config``::

    server.1=host:quorumPort:electionPort[|host:quorumPort:electionPort][:role][;[host:]clientPort[;[host:]securePort]]
    group.1=1:2:3
    weight.1=2
    version=100000000

Without groups, a quorum is more than half of the participants. With groups, it is more than half of the weight in more
than half of the groups, where groups of weight 0 do not count.

A member stores an *active* configuration, which it knows to be committed, and at most one *pending* one. The version of
a configuration is the zxid of its transaction. The election is only a hint, so these rules keep a reconfig safe if its
leader fails:

1. A member stores a configuration as pending before it logs the reconfig.
2. The reconfig needs a quorum of the old configuration and one of the new. So does every later entry that is proposed
   before the reconfig commits.
3. A follower stores the new configuration as active before it acknowledges an entry that needs only the new quorum.
4. Votes carry the active configuration, and a member adopts a newer one that it sees in a vote. The exception is a
   member that has already completed discovery with a leader: it gets the configuration from that leader.
5. A leader refuses a learner whose active configuration is newer than its own. Together with rules 2 and 3, this keeps
   a leader that missed the commit from winning a quorum of the new configuration.
6. A leader with a pending configuration needs both quorums for ACKEPOCH and for NEWLEADER, whereas Apache's needs only
   the old one for ACKEPOCH. The configuration becomes active when the epoch is established. If it makes an observer a
   voter, that observer counts for these two steps. It gets a snapshot instead of a DIFF, because Apache's observer
   acknowledges NEWLEADER before it logs a DIFF.
7. A leader synchronises a learner only if that learner has activated the leader's last committed reconfig. An
   established leader also synchronises no learner while a reconfig is pending. The reason is that Apache's learners
   activate the configuration in NEWLEADER, even if it is not committed.

A leader hands over to a successor if a reconfig changes its quorum address. A new host name counts as a change only if
it resolves to other IP addresses. The reconfig does not wait for that lookup, so a leader that learns of the change
only after the commit steps down without a successor. If a successor crashes during the handover, its followers keep
dialling it for a few seconds, because an Apache successor may just be slow to open its quorum port.

Sources: QuorumMaj.java, QuorumHierarchical.java and QuorumPeer.QuorumServer.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import lru_cache
from ipaddress import IPv6Address
from typing import Final, NamedTuple

from quorate.common.properties import parse_int
from quorate.servers.consensus.zab.messages import LAST_COUNTER

WILDCARD: Final = "0.0.0.0"
"""The host that means all interfaces."""
MAX_SERVER_ID: Final = (1 << 63) - 2
"""Apache reserves the greatest 64-bit number for observers that are not in the configuration."""
TEXT_MAX: Final = 64 << 10
"""The maximum size of a configuration's text, in bytes. Every vote carries it."""

_PRINTABLE: Final = re.compile(rb"[\n!-\[\]-~]*")
"""Matches text that a properties file can hold without escapes."""
_VERSION: Final = re.compile(rb"^version=([0-9a-fA-F]{1,16})$", re.MULTILINE)


class PeerType(StrEnum):
    """Whether a member votes. The values are spelled as in zoo.cfg."""

    PARTICIPANT = "participant"
    OBSERVER = "observer"


class Address(NamedTuple):
    """A host (a name or an address, IPv6 without brackets) and a port. ``str()`` returns the form used in zoo.cfg."""

    host: str
    port: int

    @property
    def bind_host(self) -> str:
        """The host to bind. A wildcard becomes '', which means all IPv4 and IPv6 interfaces, as in Java."""
        return "" if _java_host(self.host) in (WILDCARD, "0:0:0:0:0:0:0:0") else self.host

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class ServerSpec(NamedTuple):
    """One ``server.N`` line. ``client`` and ``secure`` (TLS) are the optional addresses after its semicolons."""

    id: int
    quorum: Address
    election: Address
    peer_type: PeerType = PeerType.PARTICIPANT
    client: Address | None = None
    secure: Address | None = None
    alternatives: tuple[tuple[Address, Address], ...] = ()
    """The further pairs of quorum and election address (multiAddress.enabled)."""

    @property
    def quorum_addresses(self) -> tuple[Address, ...]:
        return self.quorum, *[quorum for quorum, _ in self.alternatives]

    @property
    def quorum_ports(self) -> frozenset[int]:
        return frozenset([address.port for address in self.quorum_addresses])

    @property
    def election_addresses(self) -> tuple[Address, ...]:
        return self.election, *[election for _, election in self.alternatives]

    def __str__(self) -> str:
        pairs = ((self.quorum, self.election), *self.alternatives)
        text = "|".join([f"{_java_address(quorum)}:{election.port}" for quorum, election in pairs])
        text += f":{self.peer_type}"
        if self.client is not None or self.secure is not None:
            text += f";{_java_address(self.client)}"
        return text if self.secure is None else f"{text};{_java_address(self.secure)}"


@dataclass(frozen=True)
class Configuration:
    """An immutable configuration of an ensemble. ``ConfigurationBuilder`` validates one."""

    servers: tuple[ServerSpec, ...] = ()
    """The ``server.N`` lines, sorted by id."""
    version: int = 0
    """The zxid of the reconfig that created it. An initial configuration has 0, or counter 0 of an epoch."""
    groups: tuple[tuple[int, tuple[int, ...]], ...] = ()
    """The id and the sids of each group. It is empty for plain majorities."""
    weights: tuple[tuple[int, int], ...] = ()
    """The sid and weight of each member of a group."""
    voters: tuple[int, ...] = field(init=False, compare=False)
    """The sids that count for a quorum: the participants, except those of weight 0."""
    text: bytes = field(init=False, compare=False, repr=False)
    """The text form, byte for byte as Apache writes it."""

    def __post_init__(self) -> None:
        weights = dict(self.weights)
        voters = [server.id for server in self.participants if weights.get(server.id, 1)]
        object.__setattr__(self, "voters", tuple(voters))
        object.__setattr__(self, "text", "\n".join([*self.lines(), f"version={self.version:x}"]).encode())

    def __str__(self) -> str:
        voters = ", ".join(map(str, self.voters))
        return f"voters {voters}{' with groups and weights' if self.groups else ''} (version={self.version:x})"

    def lines(self) -> list[str]:
        """Return the ``key=value`` lines without the version, in the order of Apache's hash maps."""
        servers, groups, weights = {server.id: server for server in self.servers}, dict(self.groups), dict(self.weights)
        grouped = _java_order([sid for sids in groups.values() for sid in sids])
        rank = {sid: index for index, sid in enumerate(grouped)}
        return [
            *[f"server.{sid}={servers[sid]}" for sid in _java_order(servers)],
            *[
                f"group.{group}={':'.join(map(str, sorted(groups[group], key=rank.__getitem__)))}"
                for group in _java_order(groups)
            ],
            *[f"weight.{sid}={weights[sid]}" for sid in _java_order(weights)],
        ]

    @property
    def participants(self) -> tuple[ServerSpec, ...]:
        return tuple([server for server in self.servers if server.peer_type is PeerType.PARTICIPANT])

    @property
    def reconfigured(self) -> bool:
        """Whether a reconfig transaction created this configuration."""
        return self.version & LAST_COUNTER != 0

    def server(self, sid: int) -> ServerSpec | None:
        return next((server for server in self.servers if server.id == sid), None)

    def observes(self, sid: int) -> bool:
        """Return whether ``sid`` is an observer. An unlisted member is a follower without a vote."""
        server = self.server(sid)
        return server is not None and server.peer_type is PeerType.OBSERVER

    def with_version(self, version: int) -> Configuration:
        return replace(self, version=version)

    def is_quorum(self, sids: Collection[int]) -> bool:
        present = set(self.voters).intersection(sids)
        if not self.groups:
            return 2 * len(present) > len(self.voters)
        weights = dict(self.weights)
        won = counted = 0
        for _, members in self.groups:
            total = sum([weights[sid] for sid in members])
            counted += total > 0
            won += 2 * sum([weights[sid] for sid in members if sid in present]) > total
        return 2 * won > counted

    def acknowledged(self, zxids: Mapping[int, int]) -> int:
        """Return the greatest zxid that a quorum has reached, or 0. ``zxids`` has the progress of members, by sid."""
        reached = sorted([zxids.get(sid, 0) for sid in self.voters])
        if not self.groups:
            return reached[(len(reached) - 1) // 2]
        for zxid in reversed(reached):
            if self.is_quorum([sid for sid, theirs in zxids.items() if theirs >= zxid]):
                return zxid
        return 0


class ConfigurationBuilder:
    """Collects the lines of a configuration. Its methods raise ValueError, with a message that names the key."""

    def __init__(self, servers: Iterable[ServerSpec] = ()) -> None:
        self.servers = {server.id: server for server in servers}
        self.version = 0
        self._groups: dict[int, tuple[int, ...]] = {}
        self._weights: dict[int, int] = {}

    def add(self, key: str, value: str) -> None:
        """Add a ``server.N``, ``group.N``, ``weight.N`` or ``version`` line. It replaces one with the same key."""
        kind, _, number = key.partition(".")
        if key == "version":
            if not re.fullmatch("[0-9a-fA-F]{1,16}", value):
                raise ValueError(f"version is {value!r}, expected a hexadecimal number")
            self.version = int(value, 16)
        elif kind == "server":
            server = parse_server(key, _number(key, "the server's number", number), value)
            self.servers[server.id] = server
        elif kind == "group":
            sids = [_number(key, "each server's number", sid) for sid in value.rstrip(":").split(":")]
            self._groups[_number(key, "the group's number", number)] = tuple(sorted(sids))
        elif kind == "weight":
            self._weights[_number(key, "the server's number", number)] = _number(key, "the weight", value)
        else:
            raise ValueError(f"{key} does not belong in a member list, expected server.N, group.N or weight.N")

    def build(self) -> Configuration:
        servers = tuple([self.servers[sid] for sid in sorted(self.servers)])
        if not self._groups and not self._weights:
            return Configuration(servers, self.version)
        participants = [server.id for server in servers if server.peer_type is PeerType.PARTICIPANT]
        weights = dict.fromkeys(participants, 1) | self._weights
        grouped: set[int] = set()
        for group, sids in self._groups.items():
            for sid in sids:
                if sid in grouped:
                    raise ValueError(f"group.{group} has server {sid} again, expected each server in one group")
                if sid not in weights:
                    raise ValueError(f"group.{group} has server {sid}, which is not a participant")
                grouped.add(sid)
        for sid in participants:
            if sid not in grouped:
                raise ValueError(f"server.{sid} is in no group; with groups or weights, each participant needs one")
        found = Configuration(
            servers, self.version, tuple(sorted(self._groups.items())), tuple(sorted(weights.items()))
        )
        if not found.is_quorum(participants):
            raise ValueError("with these groups and weights, all participants together are not a quorum")
        return found


@lru_cache(16)
def parse(text: bytes) -> Configuration:
    """Parse the text that a member sends. Raises ValueError if it is malformed or has no voter."""
    if len(text) > TEXT_MAX or not _PRINTABLE.fullmatch(text):
        raise ValueError(f"expected a member list of at most {TEXT_MAX} printable ASCII characters")
    builder = ConfigurationBuilder()
    for line in text.decode().split():
        key, _, value = line.partition("=")
        builder.add(key, value)
    found = builder.build()
    if not found.voters:
        raise ValueError("the member list has no participant")
    return found


def version_of(text: bytes) -> int:
    """Return the version in the text of a configuration, or 0. It does not validate the rest."""
    match = _VERSION.search(text)
    return int(match[1], 16) if match else 0


def parse_server(key: str, sid: int, value: str) -> ServerSpec:
    """Parse the value of a ``server.N`` line. Raises ValueError, with a message that names ``key``."""
    malformed = ValueError(
        f"{key} is {value!r}, expected host:quorumPort:electionPort[:participant|observer]"
        "[;[clientHost:]clientPort[;[secureHost:]securePort]]"
    )
    members_part, *client_parts = value.split(";")
    if len(client_parts) > 2:
        raise malformed
    pairs: set[tuple[Address, Address]] = set()
    roles: set[PeerType] = set()
    for text in members_part.split("|"):
        parts = _split(key, text)
        while parts and not parts[-1]:  # as Java's split() does
            del parts[-1]
        if not 3 <= len(parts) <= 4 or not parts[0]:
            raise malformed
        quorum, election = parse_port(key, parts[1]), parse_port(key, parts[2])
        if quorum == election:
            raise ValueError(f"{key}: the quorum port and the election port must differ, both are {quorum}")
        pairs.add((Address(parts[0], quorum), Address(parts[0], election)))
        roles.update([parse_peer_type(key, role) for role in parts[3:]])
    if len(roles) > 1:
        raise ValueError(f"{key} is {value!r}, expected the same role for all its addresses")
    clients: list[Address | None] = [None, None]
    for index, text in enumerate(client_parts):
        if text:
            parts = _split(key, text)
            if len(parts) > 2 or not parts[0]:
                raise malformed
            clients[index] = Address(parts[0] if len(parts) == 2 else WILDCARD, parse_port(key, parts[-1]))
    first, *others = sorted(pairs, key=lambda pair: (_java_host(pair[0].host), pair))
    role = roles.pop() if roles else PeerType.PARTICIPANT
    return ServerSpec(sid, first[0], first[1], role, clients[0], clients[1], tuple(others))


def parse_peer_type(key: str, value: str) -> PeerType:
    """Parse a role. Raises ValueError, with a message that names ``key``."""
    if value.strip().lower() not in ("participant", "observer"):
        raise ValueError(f"{key}: {value!r} is not a role, expected participant or observer")
    return PeerType(value.strip().lower())


def parse_port(key: str, text: str, low: int = 1) -> int:
    """Parse a port of at least ``low``. Raises ValueError, with a message that names ``key``."""
    number = parse_int(text)
    if number is None or not low <= number <= 65535:
        raise ValueError(f"{key}: {text!r} is not a port, expected a number from {low} to 65535")
    return number


def parse_address(text: str) -> list[str]:
    """Split ``host:port[:more]``, where the host may be an IPv6 address in brackets. Raises ValueError."""
    if not text.startswith("["):
        return text.split(":")
    host, bracket, rest = text[1:].partition("]")
    if not bracket:
        raise ValueError("the bracket '[' is not closed")
    if rest and not rest.startswith(":"):
        raise ValueError("expected ':' after ']'")
    return [host, *rest[1:].split(":")] if rest else [host]


def _split(key: str, text: str) -> list[str]:
    try:
        return parse_address(text.strip())
    except ValueError as error:
        raise ValueError(f"{key} is {text!r}: {error}") from None


def _number(key: str, what: str, text: str) -> int:
    number = parse_int(text)
    if number is None or not 0 <= number <= MAX_SERVER_ID:
        raise ValueError(f"{key}: {what} must be a whole number from 0 to {MAX_SERVER_ID}")
    return number


def _java_host(host: str) -> str:
    """Return the host as Java prints it, which writes out all eight groups of an IPv6 address."""
    if ":" not in host:
        return host
    literal, percent, scope = host.partition("%")
    try:
        groups = IPv6Address(literal).exploded.split(":")
        return ":".join([f"{int(group, 16):x}" for group in groups]) + percent + scope
    except ValueError:
        return host


def _java_address(address: Address | None) -> str:
    return "" if address is None else str(Address(_java_host(address.host), address.port))


def _java_order(keys: Collection[int]) -> list[int]:
    """Sort the keys by their bucket in a ``HashMap<Long, ?>``, which is the order in which Apache prints them."""
    buckets = 16
    while 4 * len(keys) > 3 * buckets:
        buckets *= 2

    def bucket(key: int) -> tuple[int, int]:
        code = (key ^ key >> 32) & 0xFFFFFFFF
        return (code ^ code >> 16) % buckets, key

    return sorted(keys, key=bucket)
