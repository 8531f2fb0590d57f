"""A ZooKeeper client that reads and changes znodes, on top of ``quorate.clients.zookeeper``."""

import asyncio
import ssl
from collections.abc import AsyncGenerator, Iterator, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, Literal, Self

from quorate.clients.zookeeper import Reply, Request, WatchedEvent, requests
from quorate.clients.zookeeper.aio import AsyncClient, AuthFailedError, NoServerError
from quorate.clients.zookeeper.requests import Stat
from quorate.clients.zookeeper.session import UnsentError
from quorate.cluster.inspection.addresses import split_addresses
from quorate.cluster.inspection.errors import (
    AccessDeniedError,
    AlreadyExistsError,
    InspectionError,
    NotEmptyError,
    NotFoundError,
    UnreachableError,
    VersionMismatchError,
)
from quorate.common.address import split_host_port
from quorate.errors import UsageError
from quorate.servers.consensus.zab.configuration import Configuration, parse
from quorate.servers.zookeeper.protocol.constants import CONFIG_NODE, HELPER_XID, Code, Event, KeeperState, Op
from quorate.servers.zookeeper.protocol.paths import parent_path, valid_path

__all__ = ["Permission", "Stat", "Znode", "ZnodeChange", "ZooKeeperClient", "four_letter_word"]

_LOGIN_REQUIRED: Final = Code.SESSION_CLOSED_REQUIRE_SASL_AUTH
_ERRORS: Final[dict[int, tuple[type[InspectionError], str]]] = {
    Code.NO_NODE: (NotFoundError, "it does not exist"),
    Code.NODE_EXISTS: (AlreadyExistsError, "it already exists"),
    Code.NO_AUTH: (AccessDeniedError, "the ACL does not permit it"),
    Code.AUTH_FAILED: (AccessDeniedError, "the credentials were rejected"),
    _LOGIN_REQUIRED: (AccessDeniedError, "the server requires a login"),
    Code.BAD_VERSION: (VersionMismatchError, "it has another version"),
    Code.NOT_EMPTY: (NotEmptyError, "it has children"),
    Code.NO_CHILDREN_FOR_EPHEMERALS: (InspectionError, "its parent is ephemeral"),
    Code.CONNECTION_LOSS: (UnreachableError, "the connection was lost, so the outcome is unknown"),
}
_RECONFIG_ERRORS: Final[dict[int, tuple[type[InspectionError], str]]] = {
    Code.RECONFIG_DISABLED: (InspectionError, "the leader's zoo.cfg lacks reconfigEnabled=true"),
    Code.UNIMPLEMENTED: (InspectionError, "the server is standalone, expected standaloneEnabled=false"),
    Code.RECONFIG_IN_PROGRESS: (InspectionError, "another change is in progress"),
    Code.BAD_VERSION: (InspectionError, "another change came first"),
    Code.BAD_ARGUMENTS: (InspectionError, "the new member list is invalid; the leader's log has the reason"),
    Code.NEW_CONFIG_NO_QUORUM: (InspectionError, "the running followers would not be a quorum of the new member list"),
    Code.NO_AUTH: (AccessDeniedError, f"it requires the super user, or write permission on {CONFIG_NODE}"),
}
_READS: Final = (Op.GET_DATA, Op.GET_CHILDREN2, Op.GET_ACL, Op.EXISTS, Op.SYNC, Op.ADD_WATCH)
_PERMISSIONS: Final = (("c", 4), ("d", 8), ("r", 1), ("w", 2), ("a", 16))
_PIPELINE: Final = 200
"""The number of requests in flight while a tree is read or deleted."""
_RESPONSE_MAX: Final = 64 << 10


@dataclass(frozen=True)
class Znode:
    """A znode's data and metadata. ``is_null`` distinguishes null data from empty data."""

    path: str
    data: bytes
    stat: Stat
    is_null: bool = False


@dataclass(frozen=True)
class ZnodeChange:
    """A change that a watch has found. ``znode`` is None if the znode was deleted before it could be read."""

    event: Literal["exists", "created", "changed", "deleted"]
    path: str
    znode: Znode | None


@dataclass(frozen=True)
class Permission:
    """An entry of an ACL. ``permissions`` has some of the letters ``cdrwa``, as in ``zkCli.sh``."""

    scheme: str
    id: str
    permissions: str


class ZooKeeperClient:
    """A session with one ensemble. It connects on demand, and tasks of one event loop may share it.

    Use it with ``async with``, or await ``close``. Every method raises an ``InspectionError`` if it fails, or
    UsageError for an invalid path. Reads are repeated after a lost connection, and writes are not.

    Args:
        hosts: The connection string: ``host:port,...``, optionally followed by a chroot path.
        tls: The context for TLS, or None for plain TCP.
        credentials: Pairs such as ``("digest", b"user:password")`` or ``("sasl", b"user:password")``.
        timeout: How long each request may take, in seconds.
    """

    def __init__(
        self,
        hosts: str,
        *,
        tls: ssl.SSLContext | None = None,
        credentials: Sequence[tuple[str, bytes]] = (),
        timeout: float = 30.0,
    ) -> None:
        self._hosts, slash, chroot = hosts.partition("/")
        servers = [split_host_port(address) for address in split_addresses(self._hosts)]
        self._chroot = _checked(slash + chroot) if chroot else ""
        self._tls = tls
        self._credentials = credentials
        self._timeout = timeout
        self._watchers: list[asyncio.Queue[WatchedEvent]] = []
        self._first_replies: Future[list[Reply]] = Future()
        """The reply to the sync with which the latest connection began."""
        timeout_ms = max(int(timeout * 1000), 1)
        self._client = AsyncClient(
            servers,
            self._on_event,
            tls=tls,
            credentials=credentials,
            timeout_ms=timeout_ms,
            xid=HELPER_XID,
        )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """End the session."""
        await self._client.close()

    @property
    def session_id(self) -> int:
        """The id of the session, or 0 before the first request."""
        return self._client.session_id

    def _on_event(self, event: WatchedEvent) -> None:
        if event.state == KeeperState.SYNC_CONNECTED and self._client.connected:
            # Begin each connection with a sync, because even a member that lags can open a local session. Later
            # requests wait for this sync.
            self._first_replies = Future()
            self._client.submit([requests.sync("/")], self._first_replies)
        for events in self._watchers:
            events.put_nowait(event)

    async def _send(self, request: Request) -> Reply:
        """Send a request once. A server that requires a login says so only in its first reply, and disconnects."""
        reply = await self._client.send(request)
        first = self._first_replies
        if reply.unknown and first.done() and not first.exception() and first.result()[0].code == _LOGIN_REQUIRED:
            return first.result()[0]
        return reply

    async def _call(self, request: Request, action: str) -> Any:
        """Return the value of a request's reply. The message of an error starts with "cannot ``action``"."""
        try:
            async with asyncio.timeout(self._timeout):
                reply = await self._send(request)
                while reply.unknown and request.op in _READS:
                    reply = await self._send(request)
        except AuthFailedError as error:
            raise AccessDeniedError(str(error)) from None
        except NoServerError as error:
            raise UnreachableError(str(error)) from None
        except UnsentError as error:
            raise InspectionError(f"cannot {action}: {error}") from None
        except TimeoutError:
            reason = self._hosts if self._client.connected else self._client.last_failure or self._hosts
            raise UnreachableError(f"no response within {self._timeout:g} s from ZooKeeper at {reason}") from None
        if reply.code:
            name = next((code.name for code in Code if code == reply.code), f"error {reply.code}")
            errors = _ERRORS | _RECONFIG_ERRORS if request.op == Op.RECONFIG else _ERRORS
            kind, reason = errors.get(reply.code, (InspectionError, name))
            if reply.code == Code.NO_NODE and request.op == Op.CREATE:
                reason = "its parent does not exist"
            raise kind(f"cannot {action}: {reason}")
        return reply.value

    def _full(self, path: str) -> str:
        return (self._chroot + _checked(path)).rstrip("/") or "/"

    # ---- reads

    async def sync(self) -> None:
        """Make later reads see every write that was acknowledged before this call, on whichever member."""
        await self._call(requests.sync("/"), "sync with the leader")

    async def get(self, path: str) -> Znode:
        """Return a znode. Raises NotFoundError."""
        data, stat = await self._call(requests.get_nullable_data(self._full(path)), f"read znode {path}")
        return Znode(path, data or b"", stat, data is None)

    async def stat(self, path: str) -> Stat | None:
        """Return a znode's metadata, or None if it does not exist."""
        stat: Stat | None = await self._call(requests.exists(self._full(path)), f"read znode {path}")
        return stat

    async def acl(self, path: str) -> list[Permission]:
        """Return a znode's ACL. Raises NotFoundError."""
        acl, _ = await self._call(requests.get_acl(self._full(path)), f"read the ACL of znode {path}")
        return [
            Permission(scheme, id, "".join(letter for letter, bit in _PERMISSIONS if mask & bit))
            for mask, scheme, id in acl
        ]

    async def children(self, path: str) -> list[str]:
        """Return the names of a znode's children, sorted. Raises NotFoundError."""
        names, _ = await self._call(requests.get_children(self._full(path)), f"list znode {path}")
        return sorted(names)

    async def descendants(self, path: str, *, limit: int | None = 100_000) -> list[str]:
        """Return the paths below a znode in tree order, without the children of znodes that the user may not list.

        Raises NotFoundError, or InspectionError if there are more than ``limit``.
        """

        async def below(parent: str) -> list[str]:
            try:
                return [f"{parent.rstrip('/')}/{name}" for name in await self.children(parent)]
            except NotFoundError, AccessDeniedError:
                if parent == path:
                    raise
                return []

        found = [path]
        at = 0
        while parents := found[at : at + _PIPELINE]:
            at += len(parents)
            for paths in await asyncio.gather(*map(below, parents)):
                found += paths
            if limit is not None and len(found) - 1 > limit:
                raise InspectionError(f"znode {path} has more than {limit} descendants")
        return sorted(found[1:], key=lambda each: each.split("/"))

    async def watch(self, path: str, *, recursive: bool = False) -> AsyncGenerator[ZnodeChange]:
        """Yield a znode, which need not exist, and then its changes. ``recursive`` includes its descendants.

        Events carry no data, so each znode is read after its event, and quick changes may appear as one. After a lost
        connection or session, all znodes are read and compared again. Unreadable descendants are left out.
        """
        events: asyncio.Queue[WatchedEvent] = asyncio.Queue()
        known: dict[str, Stat] = {}
        initial = True
        self._watchers.append(events)
        try:
            while True:
                await self._call(requests.add_watch(self._full(path), recursive), f"watch znode {path}")
                paths = {path, *known}
                with suppress(NotFoundError):
                    paths.update(await self.descendants(path, limit=None) if recursive else ())
                ordered = sorted(paths, key=lambda each: each.split("/"))
                for at in range(0, len(ordered), _PIPELINE):
                    for each, znode in await self._read_watched(ordered[at : at + _PIPELINE], path):
                        for change in _changes(known, each, znode):
                            yield ZnodeChange("exists", each, znode) if initial else change
                initial = False
                # After a disconnection, read everything again, because a server does not report the events that a
                # persistent watch has missed.
                while (event := await events.get()).state != KeeperState.DISCONNECTED:
                    each = event.path.removeprefix(self._chroot) or "/"
                    watched = each == path or (recursive and each.startswith(path.rstrip("/") + "/"))
                    if event.type in (Event.NONE, Event.CHILDREN_CHANGED) or not watched:
                        continue
                    for _, znode in await self._read_watched([each], path):
                        if event.type == Event.CREATED and znode is None and each not in known:
                            yield ZnodeChange("created", each, None)
                            yield ZnodeChange("deleted", each, None)
                        for change in _changes(known, each, znode):
                            yield change
        finally:
            self._watchers.remove(events)

    async def _read_watched(self, paths: Sequence[str], root: str) -> list[tuple[str, Znode | None]]:
        """Return each path with its znode, or with None if it is missing. Only the ``root`` has to be readable."""
        results = await asyncio.gather(*map(self.get, paths), return_exceptions=True)
        found: list[tuple[str, Znode | None]] = []
        for path, result in zip(paths, results, strict=True):
            if isinstance(result, Znode):
                found.append((path, result))
            elif isinstance(result, NotFoundError):
                found.append((path, None))
            elif path == root or not isinstance(result, AccessDeniedError):
                raise result
        return found

    # ---- writes

    async def create(
        self, path: str, data: bytes | None = b"", *, parents: bool = False, sequential: bool = False
    ) -> str:
        """Create a persistent znode that is open to all, and return its path. Raises AlreadyExistsError.

        ``parents`` creates missing ancestors. ``sequential`` appends a sequence number to the path.
        """
        full = self._full(path + "0")[:-1] if sequential else self._full(path)
        request = requests.create(full, data, sequential=sequential)
        try:
            created: str = await self._call(request, f"create znode {path}")
        except NotFoundError:
            if not parents or path == "/":
                raise
            with suppress(AlreadyExistsError):
                await self.create(parent_path(path), parents=True)
            created = await self._call(request, f"create znode {path}")
        return created.removeprefix(self._chroot) or "/"

    async def set(self, path: str, data: bytes | None, *, version: int = -1) -> Stat:
        """Replace a znode's data if it has this version (-1: any), and return its metadata. Raises NotFoundError."""
        stat: Stat = await self._call(requests.set_data(self._full(path), data, version), f"set znode {path}")
        return stat

    async def delete(self, path: str, *, version: int = -1, recursive: bool = False) -> None:
        """Delete a znode if it has this version (-1: any). Raises NotFoundError.

        ``recursive`` deletes its descendants first, which is not atomic. It cannot be combined with a version.
        """

        async def delete_descendant(descendant: str) -> None:
            with suppress(NotFoundError):
                await self.delete(descendant)

        if recursive:
            if version != -1:
                raise UsageError("a recursive delete cannot check a version")
            if self._full(path) == "/":
                raise UsageError("the root znode cannot be deleted")
            # A session's requests are executed in order, so children are deleted before their parents.
            found = (await self.descendants(path, limit=None))[::-1]
            for at in range(0, len(found), _PIPELINE):
                await asyncio.gather(*map(delete_descendant, found[at : at + _PIPELINE]))
        await self._call(requests.delete(self._full(path), version), f"delete znode {path}")

    async def write_nothing(self) -> None:
        """Commit a transaction that changes no znode."""
        await self._call(requests.multi([requests.check("/")]), "commit a transaction")

    # ---- the ensemble

    @property
    def secure(self) -> bool:
        """Whether this client uses TLS."""
        return self._tls is not None

    def at(self, hosts: str) -> ZooKeeperClient:
        """Return a client of other servers, with this client's TLS context, credentials and timeout."""
        return ZooKeeperClient(hosts, tls=self._tls, credentials=self._credentials, timeout=self._timeout)

    async def mode(self, host: str, port: int, timeout_s: float) -> str:
        """Return one server's mode as ``srvr`` reports it, or "" if it does not serve. Raises UnreachableError."""
        text = await four_letter_word(host, port, b"srvr", self._tls, timeout_s)
        return text.partition("\nMode: ")[2].partition("\n")[0]

    async def configuration(self) -> Configuration:
        """Return the ensemble's newest configuration. Raises InspectionError for a standalone server."""
        await self.sync()
        data, _ = await self._call(requests.get_data(CONFIG_NODE), "read the ensemble's configuration")
        return self._parsed(data)

    async def reconfig(
        self, *, joining: Sequence[str] = (), leaving: Sequence[int] = (), version: int = -1
    ) -> Configuration:
        """Add or replace ``server.N=…`` lines and remove ids, if the configuration has this version (-1: any).

        Returns the new configuration. If the reconfig changes the leader, UnreachableError may be raised even though
        the reconfig succeeded.
        """
        request = requests.reconfig(",".join(joining) or None, ",".join(map(str, leaving)) or None, None, version)
        data, _ = await self._call(request, "change the ensemble's members")
        return self._parsed(data)

    def _parsed(self, data: bytes) -> Configuration:
        try:
            return parse(data)
        except ValueError as error:
            reason = f"{CONFIG_NODE} is invalid: {error}" if data else "it is standalone"
            raise InspectionError(f"ZooKeeper at {self._hosts} has no member list: {reason}") from None


async def four_letter_word(host: str, port: int, word: bytes, tls: ssl.SSLContext | None, timeout_s: float) -> str:
    """Return the first bytes of one server's response to a command such as ``srvr``. Raises UnreachableError."""
    try:
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection(host, port, ssl=tls)
            try:
                writer.write(word)
                text = b""
                while len(text) < _RESPONSE_MAX and (more := await reader.read(_RESPONSE_MAX)):
                    text += more
            finally:
                writer.transport.abort()
    except (OSError, TimeoutError) as error:
        raise UnreachableError(f"cannot reach ZooKeeper at {host}:{port}: {str(error) or 'no response'}") from None
    return text.decode("latin-1")


def _changes(known: dict[str, Stat], path: str, znode: Znode | None) -> Iterator[ZnodeChange]:
    """Yield the changes that lead from the ``known`` state of a path to ``znode``, and record the new state."""
    before = known.pop(path, None)
    if before is not None and (znode is None or znode.stat.czxid != before.czxid):
        yield ZnodeChange("deleted", path, None)
    if znode is not None:
        known[path] = znode.stat
        if before is None or znode.stat.czxid != before.czxid:
            yield ZnodeChange("created", path, znode)
        elif znode.stat.mzxid != before.mzxid:
            yield ZnodeChange("changed", path, znode)


def _checked(path: str) -> str:
    if not valid_path(path):
        raise UsageError(f"{path!r} is not a znode path, expected one such as /app/config")
    return path
