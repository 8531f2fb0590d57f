"""The znodes of a broker with ZooKeeper-mode settings. They keep a second broker from starting.

``/quorate-kafka`` names the broker and its cluster, even while the broker is stopped. The broker's process holds the
ephemeral ``/quorate-kafka/lock``. That znode outlives a crash, so it does not prove that the holder runs. Another
process of the same broker therefore writes a challenge into it. If the holder erases the challenge, the other process
refuses to run. If the holder's session ends instead, the other process takes the lock.

The first znode is persistent, because an ephemeral one would let a second broker take over the clients while the first
restarts. It has JSON with the broker's ``id``, ``host``, ``listeners`` and ``cluster``. ``/brokers/ids/ID`` is
ephemeral, and has version 5 of Apache Kafka's registration.

A broker with data does not wait for ZooKeeper. It restores the znodes if they are lost, and stops if they name another
broker. A broker without data may start without ZooKeeper only if it has ``broker.id=1``, so at most one cluster of a
compose file starts in that way. If ZooKeeper's name resolves to another machine, even that broker waits.

Nothing is written to a ZooKeeper that Apache Kafka uses.
"""

import asyncio
import json
import logging
from itertools import accumulate
from typing import NamedTuple

from quorate.clients.zookeeper import requests
from quorate.clients.zookeeper.aio import AsyncClient
from quorate.clients.zookeeper.requests import Reply, Request, Stat
from quorate.common.address import names_this_machine
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import QuorateError
from quorate.runtime.net import resolver
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.config.zookeeper_mode import ZooKeeperSettings, endpoints, inter_broker_host, kraft_variables
from quorate.servers.zookeeper.protocol.constants import Code

log = logging.getLogger(__name__)

_APACHE_NODES = ("/cluster/id", "/controller_epoch")
"""Apache's brokers create these, and never delete them."""
_CHALLENGE = b"challenge"
_RACES = (Code.NO_NODE, Code.NODE_EXISTS, Code.BAD_VERSION)
_LOST = (Code.CONNECTION_LOSS, Code.SESSION_EXPIRED, Code.SESSION_MOVED)
_RETRY_BACKOFF = 200 * MILLISECOND
_WARNING_DELAY = 10 * SECOND
"""A wait that lasts this long is logged as a warning. Shorter ones are normal while the containers start."""


class _Broker(NamedTuple):
    """The content of ``/quorate-kafka``: a broker's id, inter-broker host, listeners, and cluster id."""

    id: int
    host: str
    listeners: str
    cluster: str


class _RetryError(Exception):
    """The attempt did not succeed. The message says what the broker waits for, and is empty after a lost race."""


class _UnreachableError(_RetryError):
    """ZooKeeper did not respond."""


class Registration:
    """One broker's session with ZooKeeper. ``claim`` replaces ``cluster_id`` if ZooKeeper has one."""

    def __init__(self, settings: ZooKeeperSettings, config: ServerConfig, cluster_id: str) -> None:
        self._settings = settings
        self._config = config
        self._own = _Broker(config.node_id, inter_broker_host(config), ",".join(endpoints(config)), cluster_id)
        self._root = f"{settings.chroot}/quorate-kafka"
        self._lock = f"{self._root}/lock"
        self._name = f"ZooKeeper at {settings.connect.value}"
        self._changed = asyncio.Event()
        self._client = AsyncClient(
            settings.servers, lambda _: self._changed.set(), timeout_ms=settings.session_timeout_ms, fail_fast=False
        )
        self._announcement: bytes | None = None
        """The content of ``/brokers/ids/ID``, once the broker serves."""
        self._challenged: int | None = None
        """The session of the holder that this process has challenged last."""
        self._waiting = ("", 0.0, False)
        """The reason for the current wait, the time at which it began, and whether it was logged as a warning."""

    @property
    def cluster_id(self) -> str:
        """The id of the broker's cluster."""
        return self._own.cluster

    async def close(self) -> None:
        await self._client.close()

    async def claim(self) -> None:
        """Wait until this empty broker may begin a cluster. Raises ConfigError if it must not."""
        now = asyncio.get_running_loop().time
        deadline = now() + self._settings.connection_timeout_ms / 1000
        # Only broker 1 may start without ZooKeeper. Broker ids are unique, so the brokers of one compose file cannot
        # form two clusters while ZooKeeper is missing.
        may_start_alone = self._settings.broker_id == 1
        log.info("registering in %s", self._name)
        while True:
            try:
                await self._hold_lock(is_empty=True)
                return
            except _RetryError as error:
                if not isinstance(error, _UnreachableError):
                    may_start_alone = False
                elif may_start_alone and now() > deadline and not await self._has_remote_server():
                    log.warning(
                        "%s does not respond, so broker 1 starts without it. It stops if that ZooKeeper turns out to"
                        " have another broker",
                        self._name,
                    )
                    return
                await self._wait(error)

    def announce(self, now_ms: int) -> None:
        """List the broker in ``/brokers/ids`` from now on, in version 5 of Apache Kafka's format."""
        config = self._config
        plain = [each.advertised for each in config.listeners if each.protocol == "PLAINTEXT" and each.advertised]
        host, port = plain[0] if plain else (None, -1)
        content = {
            "listener_security_protocol_map": {each.name: each.protocol for each in config.listeners},
            "endpoints": endpoints(config),
            **({"rack": config.rack} if config.rack else {}),
            "jmx_port": -1,
            "features": {},
            "host": host,
            "timestamp": str(now_ms),
            "port": port,
            "version": 5,
        }
        self._announcement = json.dumps(content, separators=(",", ":")).encode()
        self._changed.set()

    async def keep(self) -> None:
        """Keep the znodes current, also after ZooKeeper has lost its data.

        Raises:
            ConfigError: ZooKeeper has another broker, or refuses a request. The method ends in no other way.
        """
        path = f"{self._settings.chroot}/brokers/ids/{self._own.id}"
        while True:
            self._changed.clear()
            try:
                await self._hold_lock(is_empty=False)
                (listed,) = await self._send(requests.exists(path, watch=True))
                if listed.value is None and self._announcement is not None:
                    await self._create_parents(path)
                    await self._write(requests.create(path, self._announcement, ephemeral=True))
            except _RetryError as error:
                await self._wait(error)
            else:
                self._waiting = ("", 0.0, False)
                await self._changed.wait()

    async def _has_remote_server(self) -> bool:
        """Return whether ZooKeeper's name resolves to another host. If so, ZooKeeper exists and may have a broker."""
        for host, _ in self._settings.servers:
            if not all(map(names_this_machine, (await resolver.resolve(host)).addresses)):
                return True
        return False

    async def _hold_lock(self, *, is_empty: bool) -> None:
        """Try to take or keep the lock.

        A normal return means that this session holds the lock and watches it. Raises _RetryError or ConfigError.
        """
        owner, version, lock = await self._read()
        # A broker with neither a configured id nor data is identified by its listeners, because all generated ids are
        # equal.
        is_anonymous = is_empty and self._settings.broker_id is None
        if owner.id != self._own.id or (is_anonymous and owner.listeners != self._own.listeners):
            raise self._second_broker(
                owner, f"If this broker replaces that one, stop that one, and run `deleteall {self._root}` in ZooKeeper"
            )
        if is_empty:
            self._own = self._own._replace(cluster=owner.cluster)
        elif owner.cluster != self.cluster_id:
            raise self._error(
                f"this ZooKeeper belongs to the cluster {owner.cluster}, but {self._config.metadata_dir} to"
                f" {self.cluster_id}. Correct the address, or mount the right volume. To give this ZooKeeper to this"
                f" broker, run `deleteall {self._root}` in it"
            )
        if lock is None:
            name = requests.set_data(self._root, json.dumps(self._own._asdict()).encode(), version)
            await self._write(requests.multi([name, requests.create(self._lock, ephemeral=True)]))
            raise _RetryError  # The next read sets the watch.
        content, stat = lock
        if stat.ephemeral_owner == self._client.session_id:
            if content:
                await self._write(requests.set_data(self._lock, b"", stat.version))
            return
        if content != _CHALLENGE:
            if self._challenged == stat.ephemeral_owner:
                raise self._second_broker(owner, "That broker is running")
            await self._write(requests.set_data(self._lock, _CHALLENGE, stat.version))
        self._challenged = stat.ephemeral_owner
        raise _RetryError(f"the end of the session of another process with the broker id {owner.id}")

    def _second_broker(self, owner: _Broker, advice: str) -> QuorateError:
        variables = kraft_variables(self._config, owner.id, owner.host)
        return self._error(
            f"this ZooKeeper already has broker {owner.id} at {owner.listeners}, and ZooKeeper-mode settings allow only"
            f" one broker. {advice}. A cluster of several brokers needs KRaft mode and empty log directories. Replace"
            " this broker's variables for ZooKeeper, its id and its listeners by the following. If the inter-broker"
            " listener has security settings of its own, repeat them for the controller listener. Do the same for each"
            " other broker, with its own id and listeners, and list all of them as voters:"
            + "".join(f" {name}={value}" for name, value in variables.items())
        )

    # ---- znodes

    async def _read(self) -> tuple[_Broker, int, tuple[bytes, Stat] | None]:
        """Read and watch the znodes. Return the registered broker, the version of its znode, and the lock.

        If no broker is registered, this broker is returned.
        """
        paths = [self._settings.chroot + path for path in _APACHE_NODES]
        _, *apache, root, lock = await self._send(
            requests.sync("/"),
            *(requests.exists(path, watch=True) for path in paths),
            requests.get_data(self._root, watch=True),
            requests.get_data(self._lock, watch=True),
        )
        for path, found in zip(paths, apache, strict=True):
            if found.value is not None:
                raise self._error(
                    f"a cluster of Apache Kafka uses this ZooKeeper ({path} exists), and Quorate can neither join it"
                    " nor read its metadata: migrate it to KRaft with Kafka 3.9, or use another ZooKeeper or path"
                )
        if root.code:
            await self._create_parents(self._lock)
            raise _RetryError
        content, stat = root.value
        try:
            owner = _Broker(**json.loads(content)) if content else self._own
            owner = _Broker(int(owner.id), str(owner.host), str(owner.listeners), str(owner.cluster))
        except ValueError, TypeError:
            raise self._error(f"{self._root} has content that no broker has written: delete it") from None
        return owner, stat.version, None if lock.code else lock.value

    async def _create_parents(self, path: str) -> None:
        for parent in accumulate(f"/{name}" for name in path.split("/")[1:-1]):
            # The chroot may exist below a parent that this client cannot write to.
            if (await self._send(requests.exists(parent)))[0].value is None:
                await self._send(requests.create(parent))

    async def _write(self, request: Request) -> None:
        if (await self._send(request))[0].code:
            raise _RetryError

    async def _send(self, *batch: Request) -> list[Reply]:
        """Send the requests and return the replies. An error not in ``_RACES`` raises _RetryError or ConfigError."""
        try:
            async with asyncio.timeout(self._settings.session_timeout_ms / 1000):
                replies = await self._client.send_all(batch)
        except TimeoutError, QuorateError:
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
        # Treat all connection failures as the same reason to wait, because their text varies between attempts.
        key = self._name if isinstance(error, _UnreachableError) else reason
        last, since, warned = self._waiting
        if key and key != last:
            log.info("waiting for %s", reason)
            self._waiting = (key, now, False)
        elif key and not warned and now - since >= _WARNING_DELAY / SECOND:
            log.warning("still waiting for %s", reason)
            self._waiting = (key, since, True)
        await asyncio.sleep(_RETRY_BACKOFF / SECOND if reason else 0.01)

    def _error(self, message: str) -> QuorateError:
        return self._settings.connect.error(message)
