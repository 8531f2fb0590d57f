"""The znodes through which brokers with ZooKeeper-mode settings find their cluster (docs/decisions/0050).

``/quorate-kafka`` has the cluster's id and its members, and changes only by compare-and-set. Each running broker holds
the ephemeral ``/quorate-kafka/ID``. A broker with data never changes its cluster. An empty broker does one of these:

- It begins a cluster if there is none, or if every member is running with empty directories.
- It joins the cluster if it can connect to a member that has the metadata.
- Otherwise it waits.

Nothing is written to a ZooKeeper that Apache Kafka uses.
"""

import asyncio
import json
import logging
import secrets
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from itertools import accumulate
from typing import Any, NamedTuple

from quorate.common.address import is_host_port, is_loopback, names_this_machine, split_host_port
from quorate.common.time_units import SECOND
from quorate.errors import QuorateError
from quorate.kafka.config.zookeeper_mode import ZooKeeperSettings
from quorate.kafka.log.meta_properties import id_text
from quorate.runtime.net import resolver
from quorate.zookeeper.client import requests
from quorate.zookeeper.client.aio import AsyncClient
from quorate.zookeeper.client.requests import Reply, Request, Stat
from quorate.zookeeper.protocol.constants import Code

log = logging.getLogger(__name__)

_APACHE_NODES = ("/cluster/id", "/controller_epoch")
"""Apache's brokers create these, and never delete them."""
_RACES = (Code.NO_NODE, Code.NODE_EXISTS, Code.BAD_VERSION)
_LOST = (Code.CONNECTION_LOSS, Code.SESSION_EXPIRED, Code.SESSION_MOVED)
_WARNING_DELAY = 10 * SECOND
"""A wait that lasts this long is logged as a warning. Shorter ones are normal while the containers start."""
_HEAD_START = 5 * SECOND
"""After ZooKeeper was late, a broker that has started alone gets this time to publish its cluster."""


class Identity(NamedTuple):
    """A broker's membership, which its metadata directory keeps.

    Attributes:
        peers: The members that it has joined. It is empty for the broker that began the cluster.
        token: A random text that tells this broker's znode from that of another broker with the same id.
    """

    node_id: int
    cluster_id: str
    peers: list[int]
    token: str


class _Presence(NamedTuple):
    """A broker's ephemeral znode. ``cluster_id`` is empty until it has one, and ``controller`` until it listens.

    A broker that has joined may have no metadata until it ``is_voter``.
    """

    token: str
    cluster_id: str
    controller: str
    is_voter: bool = False


class _View(NamedTuple):
    """The znodes at one time. ``members`` has the advertised listeners by id, and ``version`` is the cluster's."""

    cluster_id: str
    members: dict[int, str]
    version: int
    running: dict[int, _Presence]
    stats: dict[int, Stat]


class _RetryError(Exception):
    """The attempt did not succeed. The message says what the broker waits for, and is empty after a lost race."""


class _UnreachableError(_RetryError):
    """ZooKeeper did not respond."""


class Rendezvous:
    """One broker's session. ``listeners`` is the text of its advertised listeners.

    Attributes:
        addresses: The last known address of each broker's controller listener, by id.
        changed: Set it to make ``keep_published`` compare the znodes again.
    """

    def __init__(self, settings: ZooKeeperSettings, listeners: str) -> None:
        self.addresses: dict[int, tuple[str, int]] = {}
        self.changed = asyncio.Event()
        self._settings = settings
        self._listeners = listeners
        self._root = f"{settings.chroot}/quorate-kafka"
        self._name = f"ZooKeeper at {settings.connect.value}"
        self._client = AsyncClient(
            settings.servers, lambda _: self.changed.set(), timeout_ms=settings.session_timeout_ms, fail_fast=False
        )
        self._waiting = ("", 0.0, False)
        """The reason for the current wait, the time at which it began, and whether it was logged as a warning."""

    async def close(self) -> None:
        await self._client.close()

    # ---- an empty broker

    async def find_cluster(self) -> Identity:
        """Wait until this empty broker has begun or joined a cluster. Raises ConfigError if it must not."""
        settings, token, now = self._settings, secrets.token_hex(8), asyncio.get_running_loop().time
        deadline = now() + settings.connection_timeout_ms / 1000
        reached, may_start_alone = False, settings.may_start_alone
        log.info("searching for the cluster in %s", self._name)
        while True:
            try:
                if not reached:
                    await self._send(requests.sync("/"))
                    reached = True
                    if now() > deadline and not settings.may_start_alone:
                        await asyncio.sleep(_HEAD_START / SECOND)
                return await self._try_to_enter(token)
            except _RetryError as error:
                is_due = not reached and may_start_alone and now() > deadline
                if is_due and await self._has_remote_server():
                    may_start_alone = False
                elif is_due:
                    log.warning(
                        "%s does not respond, so broker 1 starts as a cluster of its own. It stops if that ZooKeeper"
                        " turns out to have another cluster",
                        self._name,
                    )
                    return Identity(1, _new_cluster_id(), [], token)
                await self._wait(error)

    async def _has_remote_server(self) -> bool:
        """Return whether ZooKeeper's name leads to another host. Then it exists, and may have a cluster."""
        for host, _ in self._settings.servers:
            if not all(map(names_this_machine, (await resolver.resolve(host)).addresses)):
                return True
        return False

    async def _try_to_enter(self, token: str) -> Identity:
        view = await self._read()
        node_id = self._choose_id(view, token)
        await self._require_free(view, node_id, token, "")
        if await self._hold(view, node_id, _Presence(token, "", "")):
            raise _RetryError
        if all(each in view.running and not view.running[each].cluster_id for each in view.members):
            identity, members = Identity(node_id, _new_cluster_id(), [], token), {}
        else:
            await self._require_member(view, node_id)
            identity = Identity(node_id, view.cluster_id, sorted(view.members.keys() - {node_id}), token)
            members = view.members
        # One transaction, so that no broker sees this one as an empty member of the new cluster.
        presence = requests.set_data(f"{self._root}/{node_id}", _pack(_Presence(token, identity.cluster_id, "")))
        cluster = self._set_cluster(view, identity.cluster_id, {**members, node_id: self._listeners})
        await self._write(requests.multi([cluster, presence]))
        if view.cluster_id not in ("", identity.cluster_id):
            log.warning("no broker of the cluster %s has its data any more, so a new one begins", view.cluster_id)
        return identity

    def _choose_id(self, view: _View, token: str) -> int:
        """Return the configured id, or that of the member with the same listeners, or else a new one."""
        if self._settings.broker_id is not None:
            return self._settings.broker_id
        held = [node_id for node_id, presence in view.running.items() if presence.token == token]
        replaced = [node_id for node_id, listeners in view.members.items() if listeners == self._listeners]
        unused = max([self._settings.first_generated_id - 1, *view.members, *view.running]) + 1
        return [*held, *replaced, unused][0]

    async def _require_member(self, view: _View, node_id: int) -> None:
        """Raise _RetryError unless a voter responds. Its znode proves nothing, because it outlives a crash."""
        others = sorted(view.members.keys() - {node_id})
        addresses = {
            each: presence.controller
            for each, presence in view.running.items()
            if each in others and presence.cluster_id == view.cluster_id and presence.is_voter
        }
        for each, address in addresses.items():
            if await _accepts(address):
                if view.members[each] == self._listeners:
                    raise self._error(f"broker {each} advertises {self._listeners} too, expected different addresses")
                return
        if addresses:
            listed = ", ".join(f"{each} at {address}" for each, address in addresses.items())
            raise _RetryError(f"a connection to one of the brokers {listed}")
        if absent := [each for each in others if each not in view.running]:
            raise _RetryError(
                f"one of the brokers {', '.join(map(str, absent))}, which have the metadata of the cluster"
                f" {view.cluster_id}. If they are gone for good, run `deleteall {self._root}` in {self._name}"
            )
        joined = [each for each in others if view.running[each].cluster_id]
        raise _RetryError(
            f"a broker with the metadata of the cluster {view.cluster_id}. All its brokers run, but none has that yet."
            " If this lasts, restore the lost directories, or begin a new cluster: empty the log directories of the"
            f" brokers {', '.join(map(str, joined))}, and restart them"
        )

    # ---- a broker with data

    async def keep_published(
        self, identity: Identity, describe: Callable[[str], tuple[str, list[int], Mapping[str, Any] | None]]
    ) -> None:
        """Keep this broker's znodes and ``addresses`` current, also after ZooKeeper has lost its data.

        Args:
            identity: This broker's membership.
            describe: Gets this host's address on the way to ZooKeeper, or an empty string. Returns the controller
                listener's address, the ids of the voters, and the content of ``/brokers/ids/ID`` if the broker serves.

        Raises:
            ConfigError: ZooKeeper has another cluster, or refuses a request. This is the only way in which it ends.
        """
        while True:
            self.changed.clear()
            try:
                view = await self._read()
                await self._publish(view, identity, *describe(await self._local_host()))
            except _RetryError as error:
                await self._wait(error)
            else:
                self._waiting = ("", 0.0, False)
                await self.changed.wait()

    async def _publish(
        self, view: _View, own: Identity, controller: str, voters: list[int], registration: Mapping[str, Any] | None
    ) -> None:
        if view.cluster_id not in ("", own.cluster_id):
            raise self._error(
                f"this ZooKeeper has the cluster {view.cluster_id}, but this broker's data belongs to the cluster"
                f" {own.cluster_id}. To keep this broker's data, stop the other cluster's brokers, and run"
                f" `deleteall {self._root}` in ZooKeeper. To give it up, empty this broker's log directories"
            )
        for node_id, presence in view.running.items():
            if presence.cluster_id == own.cluster_id and presence.controller:
                self.addresses[node_id] = split_host_port(presence.controller)
        await self._require_free(view, own.node_id, own.token, controller)
        members = {**dict.fromkeys(voters, ""), **view.members, own.node_id: self._listeners}
        if members != view.members:
            await self._write(self._set_cluster(view, own.cluster_id, members))
        is_voter = own.node_id in voters
        await self._hold(view, own.node_id, _Presence(own.token, own.cluster_id, controller, is_voter))
        if registration is not None:
            path = f"{self._settings.chroot}/brokers/ids/{own.node_id}"
            (found,) = await self._send(requests.exists(path, watch=True))
            if found.value is None or found.value.ephemeral_owner != self._client.session_id:
                await self._create_parents(path)
                await self._replace(path, json.dumps(registration, separators=(",", ":")).encode(), found.value)
        if not is_voter:
            raise _RetryError(
                f"the quorum of the cluster {own.cluster_id} to add this broker. If the other brokers have lost their"
                " data, empty this broker's log directories too, and restart it"
            )

    async def _local_host(self) -> str:
        for host, port in self._settings.servers:
            for address in (await resolver.resolve(host)).addresses:
                family = socket.AF_INET6 if ":" in address else socket.AF_INET
                # This only selects a route, and sends nothing.
                with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
                    probe.connect((address, port))
                    if not is_loopback(local := str(probe.getsockname()[0])):
                        return local
        return ""

    # ---- znodes

    async def _read(self) -> _View:
        """Read and watch the znodes. The cluster's comes first, so its version also covers the brokers' znodes."""
        paths = [self._settings.chroot + path for path in _APACHE_NODES]
        _, *apache, cluster, children = await self._send(
            requests.sync("/"),
            *(requests.exists(path, watch=True) for path in paths),
            requests.get_data(self._root, watch=True),
            requests.get_children(self._root, watch=True),
        )
        for path, found in zip(paths, apache, strict=True):
            if found.value is not None:
                raise self._error(
                    f"a cluster of Apache Kafka uses this ZooKeeper ({path} exists), and Quorate can neither join it"
                    " nor read its metadata: migrate it to KRaft with Kafka 3.9, or use another ZooKeeper or path"
                )
        if cluster.code or children.code:
            await self._create_parents(f"{self._root}/")
            raise _RetryError
        names = [name for name in children.value[0] if name.isascii() and name.isdigit()]
        replies = await self._send(*(requests.get_data(f"{self._root}/{name}", watch=True) for name in names))
        found_nodes = {int(name): reply.value for name, reply in zip(names, replies, strict=True) if not reply.code}
        try:
            content = json.loads(cluster.value[0] or b'{"cluster_id": "", "members": {}}')
            return _View(
                str(content["cluster_id"]),
                {int(node_id): str(listeners) for node_id, listeners in content["members"].items()},
                cluster.value[1].version,
                {node_id: _unpack(data) for node_id, (data, _) in found_nodes.items()},
                {node_id: stat for node_id, (_, stat) in found_nodes.items()},
            )
        except (ValueError, TypeError, KeyError, AttributeError):
            raise self._error(f"{self._root} has content that no broker has written: delete it") from None

    async def _require_free(self, view: _View, node_id: int, token: str, controller: str) -> None:
        """Raise ConfigError if another broker with this id responds, and _RetryError if one only holds its znode."""
        found = view.running.get(node_id)
        if found is None or view.stats[node_id].ephemeral_owner == self._client.session_id:
            return
        # A broker on a copy of this broker's directory has the same token. This host's address may have changed.
        is_own_port = found.controller.rpartition(":")[2] == controller.rpartition(":")[2]
        is_running = False if is_own_port else await _accepts(found.controller)
        if is_running:
            raise self._error(f"another broker with the id {node_id} is running at {found.controller}")
        if is_running is None or found.token != token:
            raise _RetryError(f"the end of the session of another process with the broker id {node_id}")

    def _set_cluster(self, view: _View, cluster_id: str, members: Mapping[int, str]) -> Request:
        content = json.dumps({"cluster_id": cluster_id, "members": members}).encode()
        return requests.set_data(self._root, content, view.version)

    async def _hold(self, view: _View, node_id: int, presence: _Presence) -> bool:
        """Make this session the owner of the broker's znode, and return whether that took a write."""
        found, stat = view.running.get(node_id), view.stats.get(node_id)
        if found == presence and stat is not None and stat.ephemeral_owner == self._client.session_id:
            return False
        await self._replace(f"{self._root}/{node_id}", _pack(presence), stat)
        return True

    async def _replace(self, path: str, data: bytes, old: Stat | None) -> None:
        deletion = [] if old is None else [requests.delete(path, old.version)]
        await self._write(requests.multi([*deletion, requests.create(path, data, ephemeral=True)]))

    async def _create_parents(self, path: str) -> None:
        for parent in accumulate(f"/{name}" for name in path.split("/")[1:-1]):
            # The chroot may exist below a parent that this client cannot write to.
            if (await self._send(requests.exists(parent)))[0].value is None:
                await self._send(requests.create(parent))

    async def _write(self, request: Request) -> None:
        if (await self._send(request))[0].code:
            raise _RetryError

    async def _send(self, *batch: Request) -> list[Reply]:
        """Return the replies, whose only errors are ``_RACES``. Raises _RetryError or ConfigError."""
        try:
            async with asyncio.timeout(self._settings.session_timeout_ms / 1000):
                replies = await self._client.send_all(batch)
        except (TimeoutError, QuorateError):
            failure = self._client.last_failure
            # A server that has lost its data rejects a client that has seen a later zxid, so begin a new session.
            await self._client.close()
            raise _UnreachableError(f"{self._name} ({failure or 'no response'})") from None
        for reply in replies:
            if reply.code in _LOST:
                raise _RetryError
            if reply.code and reply.code not in _RACES:
                name = next((code.name for code in Code if code == reply.code), reply.code)
                raise self._error(f"ZooKeeper refuses a request with the error {name}")
        return replies

    async def _wait(self, error: _RetryError) -> None:
        reason, now = str(error), asyncio.get_running_loop().time()
        # The text of a connection failure varies between attempts.
        key = self._name if isinstance(error, _UnreachableError) else reason
        last, since, warned = self._waiting
        if key and key != last:
            log.info("waiting for %s", reason)
            self._waiting = (key, now, False)
        elif key and not warned and now - since >= _WARNING_DELAY / SECOND:
            log.warning("still waiting for %s", reason)
            self._waiting = (key, since, True)
        await asyncio.sleep(0.2 if reason else 0.01)

    def _error(self, message: str) -> QuorateError:
        return self._settings.connect.error(message)


def _new_cluster_id() -> str:
    # Kafka's tools would take a leading hyphen for an option.
    return id_text(bytes([secrets.randbelow(0xF8)]) + secrets.token_bytes(15))


def _pack(presence: _Presence) -> bytes:
    return json.dumps(presence._asdict()).encode()


def _unpack(data: bytes) -> _Presence:
    """Parse a broker's znode. Raises ValueError or TypeError."""
    presence = _Presence(**json.loads(data))
    if presence.controller and not is_host_port(presence.controller):
        raise ValueError(presence.controller)
    return presence


async def _accepts(address: str) -> bool | None:
    """Return whether a TCP connection to ``address`` succeeds, or None if it times out. The address may be empty."""
    if not address:
        return False
    host, port = split_host_port(address)
    try:
        async with asyncio.timeout(2.0):
            _, writer = await resolver.connect(host, lambda ip: asyncio.open_connection(ip, port))
    except TimeoutError:
        return None
    except OSError:
        return False
    writer.close()
    return True
