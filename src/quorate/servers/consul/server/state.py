"""The state that a server keeps in ``server/state.json``, and the status that it shows to the other servers."""

import json
import shlex
from collections.abc import Mapping
from typing import Any, Final, NamedTuple, get_args, get_origin, get_type_hints

from quorate import formats
from quorate.common.disk import Disk, Done, Remove, Rename, Sync, Write
from quorate.errors import CorruptionError
from quorate.servers.consensus.paxos.members import PEER, PaxosMember
from quorate.servers.consul.server.multiplexer import Channel

FILE: Final = "state.json"
STORE: Final = "store"
"""The store's data directory, below a directory with the server's ID as its name."""
_FORMAT: Final = 1


class Contact(NamedTuple):
    """A server's names and current addresses."""

    id: str
    """A random ID. A server that has lost its data comes back with a new one."""
    name: str
    node_id: str
    address: str
    """The "host:port" of ``ports.server``."""
    agent_address: str
    """The "host:port" of ``ports.serf_lan``."""


class Voter(NamedTuple):
    """A server's ID and its member ID in the store. Neither changes as long as the server keeps its data."""

    id: str
    store_id: int

    def store_member(self) -> PaxosMember:
        """Return the entry in the store's member list. Its hosts are names for the ``Multiplexer``."""
        peer, client = f"{self.id}:{Channel.PAXOS}", f"{self.id}:{Channel.FORWARDING}"
        return PaxosMember(self.store_id, {PEER: peer, "client": client})

    @classmethod
    def of(cls, member: PaxosMember) -> Voter:
        """Return the voter that ``store_member`` describes."""
        return cls(member.addresses[PEER].partition(":")[0], member.sid)


Voters = tuple[Voter, ...]
"""Sorted by store ID."""


class Proposal(NamedTuple):
    """A proposal for a new cluster. The first founder is the coordinator."""

    cluster: str
    version: int
    """The version of the coordinator's state in which it made the proposal."""
    founders: Voters


class State(NamedTuple):
    """The durable state of one server."""

    id: str
    version: int = 0
    """Counts the changes."""
    proposal: Proposal | None = None
    """The only proposal that this server supports, until it is committed or aborted."""
    cluster: str = ""
    """The random ID of the cluster; empty until the server has created or joined one."""
    store_id: int = 0
    founders: Voters = ()
    voters: Voters = ()
    log_index: int = 0
    """An index of the store's log at which ``voters`` was the chosen member list."""
    contacts: tuple[Contact, ...] = ()
    """The last known addresses of the voters."""
    served: bool = False
    """True once this server has served as a voter. From then on, its log must not be empty."""
    removed: bool = False
    """True from this server's removal until it asks to be added again."""
    moved_from: str = ""
    """This server's previous address, if it has had another one."""
    ancestors: tuple[str, ...] = ()
    """The IDs of the clusters from which ``cluster`` was recovered, oldest first."""

    @property
    def former_voter(self) -> bool:
        """Whether this server was removed, and has not been added again."""
        return self.removed or (self.served and self.voter(self.id) is None)

    def voter(self, id_: str) -> Voter | None:
        return next((voter for voter in self.voters if voter.id == id_), None)

    def contact(self, id_: str) -> Contact | None:
        return next((contact for contact in self.contacts if contact.id == id_), None)


class Status(NamedTuple):
    """A server's response to a poll."""

    contact: Contact
    datacenter: str
    expect: int
    """Its ``bootstrap_expect``."""
    state: State
    peers: tuple[str, ...] = ()
    """The server addresses that respond to its polls."""
    healthy: bool = False
    """True if it serves reads and writes."""
    journaled: bool = False
    """True if its store member's journal is on disk. A new member may serve before that."""
    applied: int = 0
    """The last applied index of the store's log."""
    term: int = 0
    """The highest ballot that its store member has promised."""
    recovering: tuple[int, ...] = ()
    """The rank of the server's log while it waits for the servers in ``peers.json``. The best log ranks highest."""


def encode(record: State | Status) -> bytes:
    """Return a record as JSON."""
    return json.dumps({"format": _FORMAT, **_plain(record)}, indent=1).encode() + b"\n"


def decode[Record](kind: type[Record], data: bytes) -> Record:
    """Parse the result of ``encode``. Unknown fields are ignored. Raises ValueError."""
    try:
        fields = json.loads(data)
        if fields["format"] != _FORMAT:
            raise ValueError(f"format {fields['format']!r}, expected {_FORMAT}")
        record: Record = _typed(kind, fields)
    except (KeyError, TypeError, RecursionError) as error:
        raise ValueError(f"a missing or invalid field: {error}") from None
    return record


def _plain(value: Any) -> Any:
    if hasattr(value, "_asdict"):
        return {name: _plain(field) for name, field in value._asdict().items()}
    return [_plain(item) for item in value] if isinstance(value, tuple) else value


_FIELDS: Final[Mapping[type, Mapping[str, Any]]] = {
    kind: get_type_hints(kind) for kind in (Contact, Voter, Proposal, State, Status)
}


def _typed(kind: Any, value: Any) -> Any:
    if kind in _FIELDS:
        return kind(**{name: _typed(field, value[name]) for name, field in _FIELDS[kind].items() if name in value})
    if get_origin(kind) is tuple:
        return tuple([_typed(get_args(kind)[0], item) for item in value])
    if get_origin(kind) is not None:  # optional
        return None if value is None else _typed(get_args(kind)[0], value)
    if type(value) is not kind:
        raise TypeError(f"expected {kind.__name__}, found {type(value).__name__}")
    return value


def set_aside_command(folder: str) -> str:
    """Return the shell command that moves ``folder`` aside, so that its server starts as a new server."""
    return shlex.join(["mv", folder, f"{folder}.set-aside"])


def advice_for(folder: str) -> str:
    """Return the end of the message about a damaged or missing file of the server in ``folder``."""
    return f"restore it, or run `{set_aside_command(folder)}` so that this server joins the others as a new one"


def load(disk: Disk, folder: str) -> State | None:
    """Return the stored state, or None for a new server. ``folder`` is the disk's root, for messages.

    Raises:
        CorruptionError: The file is damaged, or a data directory that belongs to it is missing.
        NewerFormatError: The file has a later version.
        StorageError: The disk failed.
    """
    if not disk.exists(FILE):
        return None
    advice = advice_for(folder)
    try:
        data = disk.read(FILE)
        if isinstance(fields := json.loads(data), dict):
            formats.check_version(f"{folder}/{FILE}", fields.get("format"), _FORMAT)
        state = decode(State, data)
    except (ValueError, RecursionError) as error:
        raise CorruptionError(f"{folder}/{FILE}", 0, f"the file is damaged ({error}); {advice}") from None
    if state.cluster and not disk.exists(f"{state.id}/{STORE}"):
        raise CorruptionError(f"{folder}/{state.id}/{STORE}", 0, f"the directory is missing; {advice}")
    return state


def save(disk: Disk, state: State, done: Done) -> None:
    """Replace the stored state atomically and durably. Raises StorageError."""
    if state.cluster:
        disk.make_folder(f"{state.id}/{STORE}")
    new = f"{FILE}.new"
    disk.submit([Remove(new), Write(new, 0, [encode(state)]), Sync(new), Rename(new, FILE), Sync("")], done)
