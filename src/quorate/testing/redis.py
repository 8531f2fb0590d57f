"""The real Redis or Valkey servers of a test cluster, and the sentinels that monitor them."""

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, ClassVar, Final

from quorate.cluster.inspection.errors import InspectionError, UnreachableError
from quorate.cluster.inspection.sentinel import SentinelInspector
from quorate.cluster.messages import MemberStatus
from quorate.cluster.services.table import ADMIN
from quorate.common.address import split_host_port
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.faults import HELPER
from quorate.testing.blocking_client import TIMEOUT
from quorate.testing.members import Member, Service, wait_for
from quorate.testing.urls import server_url

_QUERY_TIMEOUT: Final = 1 * SECOND
"""The timeout for querying one sentinel.

It can be short, because the query is repeated and other sentinels may answer.
"""
_PERIODS: Final = ("INFO-PERIOD", "PUBLISH-PERIOD")
_DISCOVERY_PERIOD: Final = 100 * MILLISECOND


class _RespService(Service):
    _greeting: ClassVar[Sequence[tuple[str, ...]]] = ()

    @property
    def hosts(self) -> list[tuple[str, int]]:
        """The client addresses, as the pairs of host and port that redis-py takes."""
        return [split_host_port(address) for address in self.addresses]

    @property
    def password(self) -> str | None:
        """The password of the sentinels and the Redis servers, or None."""
        return self._password(ADMIN) or None

    def _command(self, address: str, *words: str, timeout: float = TIMEOUT / SECOND) -> Any:
        """Return the reply to a command. Raises InspectionError."""
        return self._pipeline(address, words, timeout=timeout)[0]

    def _pipeline(self, address: str, *commands: tuple[str, ...], timeout: float = TIMEOUT / SECOND) -> list[Any]:
        """Return the replies to commands that share a connection. Raises InspectionError."""
        password = self._service_set.credentials.get(address, {}).get("password", "")
        client = SentinelInspector(address, timeout=timeout, tls=self.ssl_context(), password=password)
        return self._client.run(client.execute(address, *self._greeting, *commands))[len(self._greeting) :]


class RedisService(_RespService):
    """The Redis servers. ``leader`` is the server that considers itself the master."""

    name = "redis"
    leader_roles = ("master",)
    _greeting = (("CLIENT", "SETNAME", HELPER),)

    @property
    def url(self) -> str:
        """The URL of the first master, including the password. If there is no master, it is the first server's URL."""
        address = next((member.address for member in self._leading()), self.addresses[0])
        return server_url(self.name, address, self._service_set.credentials.get(address, {}))

    def env(self) -> dict[str, str]:
        """Return the environment variables for Redis clients.

        ``REDIS_URL`` is the same as ``url``, and ``REDIS_HOSTS`` lists all servers. ``REDIS_PASSWORD``,
        ``REDIS_CA_FILE``, ``REDIS_CERT_FILE`` and ``REDIS_KEY_FILE`` are included if the servers require them.
        """
        return self._env("REDIS", URL=self.url, HOSTS=",".join(self.addresses), PASSWORD=self.password)

    def reset(self) -> None:
        """Delete all keys, scripts and functions."""
        super().reset()
        for master in wait_for(self._leading, f"none of {', '.join(self.addresses)} became the master"):
            if master.address:
                self._command(master.address, "FLUSHALL")
                with suppress(InspectionError):  # Redis 6 has no functions.
                    self._command(master.address, "FUNCTION", "FLUSH")
        for member in self.members:
            if member.pid and member.address:
                self._command(member.address, "SCRIPT", "FLUSH")


class SentinelService(_RespService):
    """The sentinels, and the Redis servers that they monitor under the name ``master_name``.

    ``faults`` and ``requests`` are those of the Redis servers. A number selects a sentinel, as in ``sentinel[1]``.
    ``delay`` slows down the sentinels, and ``redis.delay`` the Redis servers.
    """

    name = "sentinel"
    needs = ("redis",)
    _faults_service = "redis"

    @property
    def master_name(self) -> str:
        """The name under which the sentinels know the master."""
        return self._service_set.master_name

    @cached_property
    def redis(self) -> RedisService:
        """All Redis servers, whatever their roles are."""
        return self._service_set.get(RedisService)

    @property
    def master(self) -> Member:
        """The running Redis server that a majority of the sentinels names as the master.

        This waits for a failover, and raises ClusterError if there is no such server after a minute.
        """

        def agreed() -> Member | None:
            views = self._views()
            # Unless a partition prevents it, wait for all sentinels, because a client may ask any of them.
            partitioned = any(row.lost for row in self._control.members())
            if not partitioned and len({_address(view) for view in views}) > 1:
                return None
            named = [_address(view) for view in views if b"down" not in view[b"flags"]]
            for server in self._control.members("redis"):
                votes = sum(_listens_at(server, *address) for address in named)
                if 2 * votes > len(self.members) and server.role == "master":
                    return self.redis[server.number]
            return None

        return wait_for(agreed, "the sentinels did not agree on a running master")

    @property
    def replicas(self) -> Sequence[Member]:
        """All Redis servers other than ``master``."""
        master = self.master
        return [server for server in self.redis if server != master]

    def redis_py_config(self) -> dict[str, Any]:
        """Return the arguments for redis-py, also with asyncio: ``Sentinel(**redis_sentinel.redis_py_config())``."""
        options: dict[str, Any] = {"password": self.password} if self.password else {}
        if self.ca_file:
            options |= {"ssl": True, "ssl_ca_certs": self.ca_file}
        if self.certificate_file:
            options |= {"ssl_certfile": self.certificate_file, "ssl_keyfile": self.key_file}
        # Omit sentinel_kwargs if it would be empty. redis-py then applies the caller's socket timeouts to the sentinels
        # too.
        return {"sentinels": self.hosts, **options, **({"sentinel_kwargs": dict(options)} if options else {})}

    def env(self) -> dict[str, str]:
        """Return the environment variables ``REDIS_SENTINEL_HOSTS`` and ``REDIS_SENTINEL_MASTER``.

        ``REDIS_PASSWORD``, ``REDIS_CA_FILE``, ``REDIS_CERT_FILE`` and ``REDIS_KEY_FILE`` are included if the servers
        require them.
        """
        hosts = ",".join(self.addresses)
        return self._env("REDIS", SENTINEL_HOSTS=hosts, SENTINEL_MASTER=self.master_name, PASSWORD=self.password)

    def _views(self) -> list[dict[bytes, bytes]]:
        """Return what each responsive sentinel knows about the master."""
        views = []
        for address in self.addresses:
            with suppress(UnreachableError):
                words = "SENTINEL", "MASTER", self.master_name
                views.append(_mapping(self._command(address, *words, timeout=_QUERY_TIMEOUT / SECOND)))
        return views

    def reset(self) -> None:
        """Delete the data of the Redis servers. Clients store none in the sentinels."""
        self.redis.reset()

    def _prepare(self) -> None:
        """Wait until the sentinels know each other and the replicas. Before that, they cannot fail over."""
        expected = [(len(self.members) - 1, len(self.redis.members) - 1)] * len(self.members)

        def ready() -> bool:
            return [(int(view[b"num-other-sentinels"]), int(view[b"num-slaves"])) for view in self._views()] == expected

        self._discover(ready)

    def _prepare_containers(self) -> None:
        """Wait until the sentinels of a compose file know each other and the replicas.

        The sentinels may monitor different masters, so the expected replicas are found by asking the Redis servers.
        """
        replicas: Counter[tuple[str, int]] = Counter()
        for address in self.redis.addresses:
            role, *master = self.redis._command(address, "ROLE")
            if role == b"slave":
                replicas[master[0].decode(), master[1]] += 1

        def ready() -> bool:
            replies = [self._command(address, "SENTINEL", "MASTERS") for address in self.addresses]
            views = [_mapping(master) for reply in replies for master in reply]
            monitors = Counter((view[b"name"], _address(view)) for view in views)
            return all(
                int(view[b"num-other-sentinels"]) + 1 >= monitors[view[b"name"], _address(view)]
                and int(view[b"num-slaves"]) >= replicas[_address(view)]
                for view in views
                if b"down" not in view[b"flags"]
            )

        self._discover(ready)

    def _discover(self, ready: Callable[[], bool]) -> None:
        # Shorten the sentinels' timer periods for a moment, because discovery otherwise takes up to ten seconds.
        usual = _mapping(self._command(self.addresses[0], "SENTINEL", "DEBUG"))
        try:
            self._set_periods(dict.fromkeys(_PERIODS, _DISCOVERY_PERIOD // MILLISECOND))
            wait_for(ready, "the sentinels did not discover each other and the replicas")
        finally:
            self._set_periods({name: int(usual[name.encode()]) for name in _PERIODS})

    def _set_periods(self, periods: dict[str, int]) -> None:
        for address in self.addresses:
            self._command(address, "SENTINEL", "DEBUG", *(str(word) for pair in periods.items() for word in pair))


def _address(view: dict[bytes, bytes]) -> tuple[str, int]:
    return view[b"ip"].decode(), int(view[b"port"])


def _listens_at(server: MemberStatus, host: str, port: int) -> bool:
    """Return whether a server listens at an address.

    The host is compared only for containers. Other servers have unique ports, and may be advertised under any host.
    """
    return port in server.ports.values() and (host == server.host or not server.container)


def _mapping(reply: list[bytes]) -> dict[bytes, bytes]:
    return dict(zip(reply[::2], reply[1::2], strict=True))
