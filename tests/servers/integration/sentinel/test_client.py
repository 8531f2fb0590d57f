"""``execute_confirmed``, blocking and with asyncio, on a real master and replica.

A stopped replica stays attached, but acknowledges nothing. tests/servers/compat/sentinel/test_confirmed_writes.py has
the failover.
"""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from inspect import isawaitable
from typing import Any

import pytest
import redis
import redis.asyncio
from redis.asyncio.retry import Retry as AsyncRetry
from redis.backoff import NoBackoff
from redis.retry import Retry
from tests.support import snippets
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until
from tests.support.redis import REDIS, REDIS_8, VALKEY, DataServer

from quorate.clients.sentinel import OutcomeUnknownError, aio, execute_confirmed

SHORT_S = 0.01
both_kinds_of_pipeline = pytest.mark.parametrize("transaction", [True, False], ids=["multi", "plain"])
Servers = tuple[DataServer, DataServer]


@pytest.fixture(
    scope="module", params=[VALKEY, *(pytest.param(kind, marks=pytest.mark.compat) for kind in (REDIS, REDIS_8))]
)
def servers(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    folder = tmp_path_factory.mktemp("client")
    settings = {"repl-timeout": "3600"}
    master = DataServer(folder / "master", request.param, settings=settings)
    replica = DataServer(folder / "replica", request.param, settings=settings, master=master.address)
    with ExitStack() as stack:
        for server in (master, replica):
            stack.callback(server.kill)
            server.start()
        yield master, replica


@pytest.fixture
def master(servers: Servers) -> Iterator[Any]:
    """Yield a client of the master, which is empty, as is its replica."""
    with servers[0].client(socket_timeout=None) as client:
        client.flushall()
        assert client.wait(1, 0) == 1
        yield client


@pytest.fixture
def replica(servers: Servers, master: Any) -> Iterator[DataServer]:
    yield servers[1]
    servers[1].resume()


class Api:
    """Calls the blocking or the asyncio variant. Its clients retry, as those of ``redis.Redis()`` do by default."""

    def __init__(self, asynchronous: bool, server: DataServer, stack: ExitStack) -> None:
        self._asynchronous = asynchronous
        self._server = server
        self._stack = stack
        self._loop = asyncio.new_event_loop()
        stack.callback(self._loop.close)

    def run(self, result: Any) -> Any:
        return self._loop.run_until_complete(result) if isawaitable(result) else result

    def client(self, **options: Any) -> Any:
        """Return a client with one connection, so that a call fails if an earlier one has not returned it."""
        module: Any = redis.asyncio if self._asynchronous else redis
        retry = (AsyncRetry if self._asynchronous else Retry)(NoBackoff(), 3)
        defaults = {"host": self._server.host, "port": self._server.port, "socket_timeout": None, "retry": retry}
        pool = module.ConnectionPool(**{**defaults, **options}, max_connections=1, socket_connect_timeout=TIMEOUT_S)
        self._stack.callback(lambda: self.run(pool.disconnect()))
        return module.Redis(connection_pool=pool)

    def execute(self, pipeline: Any, timeout: float = TIMEOUT_S, **options: Any) -> Any:
        function: Callable[..., Any] = aio.execute_confirmed if self._asynchronous else execute_confirmed
        return self.run(function(pipeline, timeout=timeout, **options))


@pytest.fixture(params=[False, True], ids=["sync", "aio"])
def api(request: pytest.FixtureRequest, servers: Servers, master: Any) -> Iterator[Api]:
    with ExitStack() as stack:
        yield Api(request.param, servers[0], stack)


def wait_until_blocked(master: Any) -> None:
    wait_until(lambda: master.info("clients")["blocked_clients"] == 1, TIMEOUT_S, "the client is in WAIT")


@both_kinds_of_pipeline
@pytest.mark.parametrize("protocol", [2, 3])
def test_results_are_those_of_execute(
    api: Api, master: Any, replica: DataServer, transaction: bool, protocol: int
) -> None:
    def queue(pipeline: Any) -> Any:
        pipeline.set("a", 1).set("a", 2, nx=True).set("a", 3, get=True).incrbyfloat("a", 0.5).mget([])
        return pipeline.hset("h", "k", "v").hgetall("h").zadd("z", {"m": 1}).zrange("z", 0, -1, withscores=True)

    pipeline = api.client(protocol=protocol).pipeline(transaction)
    expected = api.run(queue(pipeline).execute())
    master.flushall()
    assert api.execute(queue(pipeline)) == expected
    assert len(pipeline) == 0
    assert replica.execute("GET", "a") == "3.5"


@both_kinds_of_pipeline
def test_a_write_that_no_replica_has_is_not_confirmed_however_often_it_is_repeated(
    api: Api, master: Any, replica: DataServer, transaction: bool
) -> None:
    client = api.client()
    replica.pause()
    for _ in range(2):
        with pytest.raises(OutcomeUnknownError, match=r"may or may not take effect: 0 of 1 replicas .* within 0.01 s"):
            api.execute(client.pipeline(transaction).sadd("set", "x"), SHORT_S)
        assert master.sismember("set", "x")
    replica.resume()
    assert api.execute(client.pipeline(transaction).sadd("set", "x")) == [0]
    assert replica.execute("SISMEMBER", "set", "x")


def test_too_few_replicas(api: Api) -> None:
    def acknowledged() -> int:
        with pytest.raises(OutcomeUnknownError, match="of 2 replicas") as raised:
            api.execute(api.client().pipeline().set("key", 1), SHORT_S, replicas=2)
        return raised.value.acknowledged

    wait_until(lambda: acknowledged() == 1, TIMEOUT_S, "the only replica acknowledges in time")


@pytest.mark.parametrize("servers", [VALKEY, pytest.param(REDIS_8, marks=pytest.mark.compat)], indirect=True)
def test_wait_in_a_transaction_or_a_script_counts_a_replica_that_lacks_the_write(
    servers: Servers, replica: DataServer
) -> None:
    """These are the forms that the guide warns of. On Redis 7.0, the count depends on the timing."""
    with servers[0].client(socket_timeout=None) as first, servers[0].client(socket_timeout=None) as second:
        replica.pause()
        pipeline: Any = first.pipeline()
        assert pipeline.set("a", 1).wait(1, 0).execute() == [True, 1]
        assert second.eval("redis.call('SET', 'b', 1) return redis.call('WAIT', 1, 0)", 0) == 1


@pytest.mark.parametrize("form", ["multi", "plain", "watch"])
def test_a_broken_connection_is_not_retried(api: Api, master: Any, replica: DataServer, form: str) -> None:
    def disconnect() -> None:
        wait_until_blocked(master)
        master.client_kill_filter(_type="normal")

    client = api.client()
    pipeline = client.pipeline(form != "plain")
    if form == "watch":
        api.run(pipeline.watch("count"))
        pipeline.multi()
    replica.pause()
    with ThreadPoolExecutor() as threads:
        threads.submit(disconnect)
        with pytest.raises(OutcomeUnknownError, match="ConnectionError"):
            api.execute(pipeline.incr("count"), 2 * TIMEOUT_S)
    assert api.run(client.get("count")) == b"1"


def test_a_cancelled_call_leaves_no_reply_on_its_connection(servers: Servers, master: Any, replica: DataServer) -> None:
    async def cancel() -> None:
        client: Any
        async with redis.asyncio.Redis(host=servers[0].host, port=servers[0].port, socket_timeout=None) as client:
            task = asyncio.create_task(aio.execute_confirmed(client.pipeline().set("key", 1), timeout=2 * TIMEOUT_S))
            await asyncio.to_thread(wait_until_blocked, master)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert await client.echo("next") == b"next"

    replica.pause()
    asyncio.run(cancel())


@both_kinds_of_pipeline
def test_a_failed_command_is_reported_once_the_others_are_confirmed(
    api: Api, replica: DataServer, transaction: bool
) -> None:
    pipeline = api.client().pipeline(transaction)
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        api.execute(pipeline.set("key", 1).sadd("key", "x"))
    assert replica.execute("GET", "key") == "1"
    stored, error = api.execute(pipeline.set("key", 2).sadd("key", "x"), raise_on_error=False)
    assert (stored, type(error)) == (True, redis.ResponseError)
    replica.pause()
    with pytest.raises(OutcomeUnknownError):
        api.execute(pipeline.set("key", 3).sadd("key", "x"), SHORT_S)


def test_a_transaction_that_did_not_run_has_a_known_outcome(api: Api, master: Any, replica: DataServer) -> None:
    pipeline = api.client().pipeline()
    replica.pause()
    with pytest.raises(redis.ResponseError, match="unknown command"):
        api.execute(pipeline.set("key", 1).execute_command("NONSENSE"), SHORT_S)
    api.run(pipeline.watch("watched"))
    master.set("watched", 1)
    pipeline.multi()
    with pytest.raises(redis.WatchError):
        api.execute(pipeline.set("key", 1), SHORT_S)
    assert not master.exists("key")


def test_watch_and_registered_scripts(api: Api, master: Any, replica: DataServer) -> None:
    master.script_flush()
    client = api.client()
    script, pipeline = client.register_script("return redis.call('INCR', KEYS[1])"), client.pipeline()
    api.run(pipeline.watch("count"))
    pipeline.multi()
    api.run(script(["count"], client=pipeline))
    assert api.execute(pipeline) == [1]
    assert replica.execute("GET", "count") == "1"


@pytest.mark.parametrize("closed_by", ["pool", "server"])
def test_a_transaction_does_not_run_without_its_watch(api: Api, master: Any, closed_by: str) -> None:
    client = api.client(health_check_interval=3600)
    script, pipeline = client.register_script("return redis.call('SET', KEYS[1], 'ours')"), client.pipeline()
    api.run(pipeline.watch("key"))
    pipeline.multi()
    api.run(script(["key"], client=pipeline))
    if closed_by == "pool":
        api.run(client.connection_pool.disconnect())
    else:
        master.client_kill_filter(_type="normal")
        pipeline.connection.next_health_check = -1  # It is due when the script is loaded.
    master.set("key", "theirs")
    with pytest.raises(redis.WatchError):
        api.execute(pipeline)
    assert master.get("key") == "theirs"


def test_the_documented_script_applies_a_repeated_request_once(master: Any, replica: DataServer) -> None:
    deposit = snippets.run("fix/redis-writes.md", "def deposit")["deposit"]
    replica.pause()
    for _ in range(2):
        with pytest.raises(OutcomeUnknownError):
            deposit(master, "first", 10, SHORT_S)
    replica.resume()
    assert [deposit(master, request, 10, TIMEOUT_S) for request in ("first", "second")] == [10, 20]
    assert replica.execute("GET", "balance") == "20"


@pytest.mark.parametrize(
    ("rules", "refused"),
    [("", None), ("resetchannels", "PUBLISH"), ("-wait", "WAIT"), ("-multi -exec", "MULTI")],
)
def test_missing_permissions(api: Api, master: Any, rules: str, refused: str | None) -> None:
    needed = "reset on >secret ~* +set +multi +exec +publish +wait &quorate:confirm"
    master.execute_command("ACL", "SETUSER", "writer", *needed.split(), *rules.split())
    pipeline = api.client(username="writer", password="secret").pipeline().set("key", 1)
    if refused is None:
        assert api.execute(pipeline) == [True]
    else:
        with pytest.raises(OutcomeUnknownError, match=f"{refused} replied NoPermissionError"):
            api.execute(pipeline)
    assert master.get("key") == "1"


def test_a_replica_confirms_nothing(api: Api, replica: DataServer) -> None:
    client = api.client(port=replica.port)
    with pytest.raises(redis.ReadOnlyError):
        api.execute(client.pipeline().set("key", 1))
    with pytest.raises(OutcomeUnknownError, match="WAIT cannot be used with replica"):
        api.execute(client.pipeline().get("key"))


def test_errors_before_anything_is_sent(api: Api, master: Any) -> None:
    client = api.client(socket_timeout=TIMEOUT_S)
    with pytest.raises(TypeError, match=r"expected the pipeline\(\) of a .*, not a redis\..*Redis"):
        api.execute(client)
    with pytest.raises(ValueError, match="the pipeline is empty"):
        api.execute(client.pipeline())
    with pytest.raises(ValueError, match="replicas is 0"):
        api.execute(client.pipeline().set("key", 1), replicas=0)
    for timeout in (0, float("inf"), float("nan")):
        with pytest.raises(ValueError, match="expected a positive number of seconds"):
            api.execute(client.pipeline().set("key", 1), timeout)
    with pytest.raises(ValueError, match=f"is {TIMEOUT_S} s; expected less than .* socket_timeout, {TIMEOUT_S} s"):
        api.execute(client.pipeline().set("key", 1), TIMEOUT_S)
    with pytest.raises(redis.DataError):
        api.execute(client.pipeline().set("key", 1).set("other", None), 1)
    with pytest.raises(redis.ConnectionError):
        api.execute(api.client(port=free_ports(1)[0]).pipeline().set("key", 1))
    assert not api.run(client.exists("key"))
