"""``update`` on Redis, ZooKeeper, Consul and the key-value store, through each client with its own retries on."""

import itertools
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from contextvars import Context
from importlib import import_module
from typing import Any

import consul
import pytest
from kazoo.client import KazooClient
from requests.adapters import HTTPAdapter
from tests.libraries.support.dropping_proxy import DroppingProxy
from tests.support.consul_agents import Consul
from tests.support.ensembles import THEIRS, Ensemble
from tests.support.limits import TIMEOUT_S

from quorate import optimistic
from quorate.clients.kv import aio, sync
from quorate.clients.zookeeper.aio import AsyncClient
from quorate.common.address import split_host_port
from quorate.errors import QuorateError, UsageError
from quorate.optimistic import MissingValueError, OutcomeUnknownError, VersionMismatchError
from quorate.testing import Cluster
from quorate.testing.blocking_client import BlockingClient

REDIS = ["redis", "redis-aio", "redis-sentinel", "redis-sentinel-aio", "redis-valkey", "redis-valkey-aio"]
ZOOKEEPER = ["zookeeper", "zookeeper-aio"]
CONSUL = ["consul", "consul-aio"]
KV = ["kv", "kv-aio"]
ORIGINAL_ZOOKEEPER = ["zookeeper-original", "zookeeper-original-aio"]
ORIGINAL_CONSUL = ["consul-original", "consul-original-aio"]
ALL = [*REDIS, *ZOOKEEPER, *CONSUL, *KV, *ORIGINAL_ZOOKEEPER, *ORIGINAL_CONSUL]
RESOURCES: dict[str, Any] = {
    "redis": optimistic.RedisKey,
    "zookeeper": optimistic.Znode,
    "consul": optimistic.ConsulKey,
    "kv": optimistic.KvKey,
}
WRITES = {"redis": "EVAL", "zookeeper": "setData", "consul": "PUT", "kv": "write"}
_numbers = itertools.count()


def clients(*kinds: str) -> pytest.MarkDecorator:
    def tier(kind: str) -> pytest.MarkDecorator:
        if "original" in kind:
            return pytest.mark.soak
        # Only that tier installs valkey-py and aiohttp.
        return pytest.mark.compat if "valkey" in kind or kind == "consul-aio" else pytest.mark.slow

    return pytest.mark.parametrize("store", [pytest.param(kind, marks=tier(kind)) for kind in kinds], indirect=True)


def add_one(value: bytes) -> bytes:
    return b"%d" % (int(value) + 1)


class Store:
    """A new key, with the client under test and a blocking rival. An original server is behind a proxy."""

    def __init__(self, kind: str, server: Any, stack: ExitStack) -> None:
        self.service, *self.traits = kind.split("-")
        self.server = server
        self.key = f"{'/' if self.service == 'zookeeper' else ''}key-{next(_numbers)}"
        self._stack = stack
        self.loop = BlockingClient()
        stack.callback(self.loop.close)
        self.rival = self._connect(False)
        self.client = self.loop.run(self._connect_in_loop()) if "aio" in self.traits else self._connect(False)

    async def _connect_in_loop(self) -> Any:
        client = self._connect(True)
        close = client.connection_pool.disconnect if self.service == "redis" else client.close
        self._stack.callback(lambda: self.loop.run(close()))
        return client

    def _connect(self, awaited: bool) -> Any:
        if self.service == "redis":
            return self._connect_redis(awaited)
        hosts = f"127.0.0.1:{self.server.port}" if "original" in self.traits else self.server.hosts
        if self.service == "kv":
            return (
                aio.Client(hosts, timeout=TIMEOUT_S)
                if awaited
                else self._stack.enter_context(sync.Client(hosts, timeout=TIMEOUT_S))
            )
        if self.service == "consul":
            if awaited:
                return import_module("consul.aio").Consul(*split_host_port(hosts))
            agent = consul.Consul(*split_host_port(hosts))
            self._stack.enter_context(agent.http.session).mount("http://", HTTPAdapter(max_retries=3))
            return agent
        if awaited:
            return AsyncClient(hosts)
        kazoo = KazooClient(hosts, timeout=30, command_retry={"max_tries": 3})
        kazoo.start(TIMEOUT_S)
        self._stack.callback(kazoo.close)
        self._stack.callback(kazoo.stop)
        return kazoo

    def _connect_redis(self, awaited: bool) -> Any:
        name = "valkey" if "valkey" in self.traits else "redis"
        package = import_module(f"{name}.asyncio" if awaited else name)
        retry = package.retry.Retry(import_module(f"{name}.backoff").NoBackoff(), 3)
        options = {"retry": retry, "retry_on_error": [package.ConnectionError], "socket_timeout": 60}
        if "sentinel" in self.traits:
            return package.Sentinel(self.server.hosts).master_for(self.server.master_name, **options)
        host, port = self.server.hosts[0]
        return package.Redis(host=host, port=port, **options)

    def resource(self, **options: Any) -> Any:
        return RESOURCES[self.service](self.client, self.key, **options)

    def update(self, change: Callable[[Any], Any], version: str | None = "*", **options: Any) -> Any:
        resource, retry = self.resource(**options), optimistic.Retry(deadline=60)
        if "aio" in self.traits:
            return self.loop.run(optimistic.aupdate(resource, change, version=version, retry=retry))
        return optimistic.update(resource, change, version=version, retry=retry)

    def read(self) -> Any:
        resource = self.resource()
        return self.loop.run(optimistic.aread(resource)) if "aio" in self.traits else optimistic.read(resource)

    def wait_for_connection(self) -> None:
        """Wait for kazoo, which also fails requests that are made while it cleans up after a lost connection."""
        if isinstance(self.client, KazooClient):
            self.client.retry(self.client.exists, self.key)

    def rival_writes(self, value: bytes) -> None:
        # In the caller's context, the write would count as a commit of the caller's attempt.
        Context().run(optimistic.update, RESOURCES[self.service](self.rival, self.key, default=b""), lambda _: value)

    def rival_deletes(self) -> None:
        (self.rival.kv if self.service == "consul" else self.rival).delete(self.key)

    def stored(self) -> Any:
        return optimistic.read(RESOURCES[self.service](self.rival, self.key)).value


def after(*steps: Callable[[], object]) -> Callable[[bytes], bytes]:
    """Return a change that adds one, and runs the steps between the first read and its write."""
    pending = list(steps)

    def change(value: bytes) -> bytes:
        while pending:
            pending.pop(0)()
        return add_one(value)

    return change


@pytest.fixture(scope="module")
def server_of(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Any]]:
    """Return a function that starts each kind of server once."""
    started: dict[str, Any] = {}

    def start(name: str) -> Any:
        if name == "zookeeper-original":
            member = stack.enter_context(Ensemble([THEIRS], tmp_path_factory.mktemp("apache"))).members[0]
            return stack.enter_context(DroppingProxy((member.host, member.client_port)))
        if name == "consul-original":
            agent = stack.enter_context(Consul(tmp_path_factory.mktemp("theirs") / "consul"))
            return stack.enter_context(DroppingProxy(split_host_port(agent.http)))
        service = {"consul": "registry", "redis-sentinel": "sentinel"}.get(name, name)
        sizes: dict[str, Any] = {service: 1}
        return getattr(stack.enter_context(Cluster(**sizes)), service)

    def server(kind: str) -> Any:
        name = kind.removesuffix("-aio").removesuffix("-valkey")
        if name not in started:
            started[name] = start(name)
        return started[name]

    with ExitStack() as stack:
        yield server


@pytest.fixture
def store(request: pytest.FixtureRequest, server_of: Callable[[str], Any]) -> Iterator[Store]:
    with ExitStack() as stack:
        yield Store(request.param, server_of(request.param), stack)


@clients(*ALL)
def test_a_missing_key_needs_a_default(store: Store) -> None:
    with pytest.raises(MissingValueError, match=store.key):
        store.update(add_one)
    assert store.update(add_one, default=b"0") == store.read()
    with pytest.raises(MissingValueError):
        store.update(after(store.rival_deletes))
    assert store.update(after(lambda: store.rival_writes(b"1")), default=b"0").value == b"2"
    assert store.update(after(store.rival_deletes), default=b"0").value == b"1"
    assert store.update(lambda _: b"") == store.read()
    assert store.update(lambda old: old + b"\xff", default=b"unused").value == store.stored() == b"\xff"


@clients(*ALL)
def test_a_version_that_the_user_saw_is_not_retried(store: Store) -> None:
    store.rival_writes(b"0")
    first = store.read().version
    second = store.update(add_one, first).version
    with pytest.raises(VersionMismatchError):
        store.update(add_one, first)
    with pytest.raises(VersionMismatchError):
        store.update(after(lambda: store.rival_writes(b"2")), second)
    store.rival_deletes()
    store.rival_writes(b"7")
    with pytest.raises(VersionMismatchError):
        store.update(add_one, first)
    assert store.stored() == b"7"


@clients(*ALL)
def test_many_writers_lose_no_increment(store: Store) -> None:
    with ThreadPoolExecutor(8) as threads:
        written = threads.map(lambda _: int(store.update(add_one, default=b"0").value), range(32))
        assert sorted(written) == list(range(1, 33))
    assert store.stored() == b"32"


@clients(*REDIS, *CONSUL, *KV, *ORIGINAL_CONSUL)
def test_a_key_that_is_created_again_is_a_conflict(store: Store) -> None:
    store.rival_writes(b"0")
    assert store.update(after(store.rival_deletes, lambda: store.rival_writes(b"7"))).value == b"8"


@clients(*ZOOKEEPER, *ORIGINAL_ZOOKEEPER)
def test_overwriting_a_znode_that_was_created_again_is_reported(store: Store) -> None:
    store.rival_writes(b"0")
    with pytest.raises(QuorateError, match="created again"):
        store.update(after(store.rival_deletes, lambda: store.rival_writes(b"7")))
    assert store.stored() == b"1"


@clients(*REDIS, *ZOOKEEPER, *CONSUL, *KV)
@pytest.mark.parametrize("rival", [False, True], ids=["alone", "rival"])
@pytest.mark.parametrize("fault", ["drop_request", "drop_response"])
def test_a_lost_message_is_no_conflict(store: Store, fault: str, rival: bool) -> None:
    """The rival writes the very value that the first attempt computes. Only our store can tell the two apart."""
    store.rival_writes(b"0")
    with ExitStack() as rules:
        steps: list[Callable[[], object]] = [lambda: store.rival_writes(b"1")] if rival else []
        steps.append(lambda: rules.enter_context(getattr(store.server.faults, fault)(WRITES[store.service])))
        written = None
        with suppress(OutcomeUnknownError):
            written = store.update(after(*steps))
    assert (written is not None) == (store.service == "kv")
    # A rule drops only the response to a success, but to Redis a script that finds a conflict is one too.
    executed = fault == "drop_response" and not (rival and store.service == "redis")
    expected = rival + (executed or written is not None)
    assert int(store.stored()) == expected
    store.wait_for_connection()
    assert int(store.update(add_one).value) == expected + 1


@clients(*ORIGINAL_ZOOKEEPER, *ORIGINAL_CONSUL)
def test_a_lost_response_of_an_original_is_no_conflict(store: Store) -> None:
    for expected in (b"marker", b"markermarker"):
        request = b"/v1/txn" if store.service == "consul" else b"marker"
        with store.server.losing(request), pytest.raises(OutcomeUnknownError):
            store.update(lambda old: old + b"marker", default=b"")
        assert store.stored() == expected
        store.wait_for_connection()


@clients(*REDIS, *ZOOKEEPER, *CONSUL)
def test_a_rejected_write_has_a_known_outcome(store: Store) -> None:
    errors = {"redis": "READONLY", "zookeeper": "NoAuth", "consul": 403}
    store.rival_writes(b"0")
    with (
        store.server.faults.error(WRITES[store.service], errors[store.service]),
        pytest.raises(Exception, match=r"^(?!.*may or may not)"),
    ):
        store.update(add_one)
    assert store.stored() == b"0"


@clients(*ZOOKEEPER)
def test_a_server_that_lags_is_asked_again(store: Store) -> None:
    store.rival_writes(b"0")
    with store.server.faults.error("getData", "NoNode"), store.server.faults.delay("sync", 1):
        assert store.update(add_one).value == b"1"


@clients(*CONSUL)
def test_an_error_of_the_server_may_follow_the_write(store: Store) -> None:
    with store.server.faults.error("PUT", 500, after_commit=True), pytest.raises(OutcomeUnknownError):
        store.update(add_one, default=b"0")
    assert store.stored() == b"1"


@clients("kv-aio")
def test_a_write_that_times_out_has_an_unknown_outcome(store: Store) -> None:
    store.update(add_one, default=b"0")
    with store.server.faults.delay_response("write", 60_000, times=0) as rule:
        with pytest.raises(OutcomeUnknownError):
            store.update(after(lambda: setattr(store.client, "timeout", 1)))
        rule.wait()
    assert store.stored() == b"2"


@clients(*REDIS)
def test_redis_keeps_the_ttl(store: Store) -> None:
    store.rival.set(store.key, b"0", ex=3600)
    store.update(add_one)
    assert store.rival.ttl(store.key) > 0


@clients("redis")
def test_redis_returns_text_if_the_client_does(store: Store) -> None:
    store.client.connection_pool.connection_kwargs["decode_responses"] = True
    assert store.update(lambda _: 1, default="").value == "1"
    assert store.update(lambda old: old + "é") == store.read()
    with pytest.raises(UsageError, match="Pipeline"):
        optimistic.RedisKey(store.client.pipeline(), store.key)


@clients(*CONSUL, *ORIGINAL_CONSUL)
def test_consul_keeps_the_flags_and_the_lock(store: Store) -> None:
    session = store.rival.session.create(checks=[])
    assert store.rival.kv.put(store.key, b"0", flags=2**64 - 1, acquire=session)
    store.update(add_one)
    assert store.update(lambda same: same) == store.read()
    _, entry = store.rival.kv.get(store.key)
    # Consul resets LockIndex in every write that neither acquires nor releases.
    assert (entry["Flags"], entry["Session"], entry["LockIndex"]) == (2**64 - 1, session, 0)


@clients(*KV)
def test_the_store_keeps_the_lease(store: Store) -> None:
    with store.rival.lease(600) as lease:
        store.rival.put(store.key, b"0", lease=lease)
        store.update(add_one)
        assert store.rival.get(store.key).lease == lease.id
        assert store.update(after(lease.revoke), default=b"7").value == b"8"


@clients(*REDIS[:2], *ZOOKEEPER, *CONSUL, *KV)
def test_misuse_is_refused_before_the_write(store: Store) -> None:
    resource = store.resource(default=b"0")
    with pytest.raises(UsageError):
        optimistic.read(resource) if "aio" in store.traits else store.loop.run(optimistic.aread(resource))
    with pytest.raises(UsageError, match="NoneType"):
        store.update(lambda _: None, default=b"0")
