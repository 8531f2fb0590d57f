"""Rules and the request log for the real Redis servers of a test cluster, with redis-py."""

import socket
from collections.abc import Iterator
from contextlib import closing
from hashlib import sha1
from typing import Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from tests.support.fault_policies import observed
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.cluster.control_client import ControlClient
from quorate.faults.protocols.redis import OPERATIONS, RedisAdapter
from quorate.servers.sentinel.protocol.resp import ReplyParser, command
from quorate.testing import Cluster, Sentinel

pytestmark = pytest.mark.slow

NO_FAILOVER = {"down-after-milliseconds": 600_000}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(sentinel=Sentinel(1, redis_nodes=3, config=NO_FAILOVER)) as cluster:
        yield cluster


@pytest.fixture(params=[2, 3], ids=["resp2", "resp3"])
def client(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Any]:
    """A client that finds the master through the sentinel, and does not retry."""
    cluster.redis.reset()
    options = {"protocol": request.param, "retry": Retry(NoBackoff(), 0), "client_name": "shop"}
    sentinel = redis.Sentinel(**cluster.sentinel.redis_py_config(), socket_timeout=TIMEOUT_S)
    with sentinel.master_for(cluster.sentinel.master_name, **options) as client:
        yield client


def logged(cluster: Cluster) -> list[tuple[str, list[str], bool, str]]:
    """Return the log without the commands with which redis-py begins."""
    with closing(ControlClient(cluster.data_dir)) as control:
        requests = [each for each in control.requests("redis") if each.operation not in ("HELLO", "CLIENT")]
    return [(each.operation, list(each.names.get("key", ())), each.write, each.outcome) for each in requests]


def test_actions(cluster: Cluster, client: Any) -> None:
    faults = cluster.sentinel.faults
    with faults.drop_response("INCRBY", key="po*", client="shop"), pytest.raises(redis.ConnectionError):
        client.incrby("points", 1)
    with faults.drop_request("INCRBY"), pytest.raises(redis.ConnectionError):
        client.incrby("points", 10)
    with faults.error("INCRBY", "OOM"), pytest.raises(redis.OutOfMemoryError):
        client.incrby("points", 10)
    with faults.error("EVAL", "ERR", key="points", after_commit=True), pytest.raises(redis.ResponseError):
        client.eval("return redis.call('INCRBY', KEYS[1], ARGV[1])", 1, "points", 100)
    with faults.error("json.set", "LOADING", key="document"), pytest.raises(redis.BusyLoadingError):
        client.execute_command("JSON.SET", "document", "$", "1")
    with faults.delay("GET", 10):
        assert client.get("points") == b"101"


def test_a_pipeline_keeps_its_order(cluster: Cluster, client: Any) -> None:
    large = b"*1\r\n" * (1 << 18)
    with cluster.redis.faults.error("RPUSH", "OOM", skip=1):
        pipeline = client.pipeline(transaction=False).rpush("list", large).rpush("list", "b").rpush("list", "c")
        first, second, third, items = pipeline.lrange("list", 0, -1).execute(raise_on_error=False)
    assert (first, type(second), third, items) == (1, redis.OutOfMemoryError, 2, [large, b"c"])


def test_a_transaction_stays_atomic(cluster: Cluster, client: Any) -> None:
    faults = cluster.redis.faults
    for operation in ("INCRBY", "EXEC"):
        with faults.error(operation, "OOM", key="b"), pytest.raises(redis.ResponseError, match="injected"):
            client.pipeline().incrby("a").incrby("b").execute()
        assert client.mget("a", "b") == [None, None]
    with faults.drop_response("EXEC", key="b"), pytest.raises(redis.ConnectionError):
        client.pipeline().incrby("a").incrby("b").execute()
    assert logged(cluster)[-2:] == [("INCRBY", ["b"], False, ""), ("EXEC", ["a", "b"], True, "no response")]
    assert client.mget("a", "b") == [b"1", b"1"]


def test_the_log_has_only_the_application(cluster: Cluster, client: Any) -> None:
    client.mset({"a": "secret", "b": "secret"})
    with pytest.raises(redis.ResponseError):
        client.blpop(["c", "a"], TIMEOUT_S)
    client.xread({"stream": 0})
    assert cluster.sentinel.master.role == "master"
    assert logged(cluster) == [
        ("MSET", ["a", "b"], True, ""),
        ("BLPOP", ["c", "a"], True, "WRONGTYPE"),
        ("XREAD", ["stream"], False, ""),
    ]


def test_publications_are_not_replies(cluster: Cluster, client: Any) -> None:
    with client.pubsub() as subscriber, cluster.redis.faults.error("SUBSCRIBE", "NOPERM", key="c"):
        subscriber.subscribe("a", "b")
        assert [subscriber.get_message(timeout=TIMEOUT_S)["type"] for _ in "ab"] == ["subscribe"] * 2
        client.publish("a", "news")
        subscriber.unsubscribe()
        subscriber.subscribe("c")
        kinds = [subscriber.get_message(timeout=TIMEOUT_S)["type"] for _ in range(3)]
        assert kinds == ["message", "unsubscribe", "unsubscribe"]
        with pytest.raises(redis.ResponseError, match="injected"):
            subscriber.get_message(timeout=TIMEOUT_S)


def test_inline_commands_and_a_connection_that_is_no_longer_followed(cluster: Cluster) -> None:
    with socket.create_connection(cluster.redis.hosts[0], TIMEOUT_S) as sock, sock.makefile("rb") as replies:
        with cluster.redis.faults.error("SET", "READONLY", key="a b"):
            sock.sendall(b'\r\n*0\r\nping\nset "a b" 1\r\n')
            assert [replies.readline()[:9] for _ in range(2)] == [b"+PONG\r\n", b"-READONLY"]
        sock.sendall(b"MONITOR\r\n")
        assert replies.readline() == b"+OK\r\n"


def test_a_half_close_reaches_the_server(cluster: Cluster) -> None:
    """The server replies to the earlier commands, and abandons the one that blocks."""
    with socket.create_connection(cluster.redis.hosts[0], TIMEOUT_S) as sock, sock.makefile("rb") as replies:
        cluster.redis[1].pause()
        sock.sendall(b"ECHO last\r\nBLPOP empty 0\r\n")
        sock.shutdown(socket.SHUT_WR)
        cluster.redis[1].resume()
        assert replies.read() == b"$4\r\nlast\r\n"


def test_keys_and_writes_agree_with_the_server(cluster: Cluster) -> None:
    with redis.Redis(*cluster.redis.hosts[0], protocol=2, decode_responses=True) as server:
        described = {name.upper(): row for name, row in server.command().items()}
    for name in OPERATIONS.keys() & described.keys():
        row, arguments = described[name], [name, *"abcdef"]
        request = RedisAdapter({}).parse(command(*arguments))
        assert request is not None
        assert request.write or "write" not in row["flags"], name
        assert not request.write or "readonly" not in row["flags"], name
        if row["first_key_pos"] and "movablekeys" not in row["flags"]:
            keys = arguments[row["first_key_pos"] : row["last_key_pos"] + 1 or None : row["step_count"]]
            assert request.names["key"] == keys, name


def test_the_port_follows_its_server(cluster: Cluster) -> None:
    replica, address = cluster.redis[3], cluster.redis.hosts[2]
    replica.kill()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(address, TIMEOUT_S)
    replica.start()
    pid = replica.pid
    with redis.Redis(*address, retry=Retry(NoBackoff(), 0), socket_timeout=TIMEOUT_S) as server:
        assert server.info("server")["process_id"] == pid
        with cluster.redis.faults.crash("GET"), pytest.raises(redis.ConnectionError):
            server.get("key")
    wait_until(lambda: replica.pid != pid, TIMEOUT_S, "the server has died with its proxy")


def test_a_fault_policy_sees_effects_scripts_and_commands_outside_the_table(cluster: Cluster) -> None:
    digest = sha1(b"return 1").hexdigest()
    steps = [
        (("BLPOP", "seen:jobs", "0.01"), "write blocking"),
        (("RPUSH", "seen:jobs", "a"), "write effect"),
        (("BLPOP", "seen:jobs", "0"), "write blocking effect"),
        (("PFADD", "seen:count", "a"), "write effect"),
        (("PFDEBUG", "TODENSE", "seen:count"), "write effect"),  # Only the server knows it.
        (("WATCH", "seen:jobs"), ""),
        *[(("MULTI",), ""), (("LPOP", "seen:jobs"), ""), (("EXEC",), "write")],
        *[(("MULTI",), ""), (("PUBLISH", "news", "a"), ""), (("EXEC",), "write effect")],
        (("EVAL", "return 1", "0"), "write effect"),
        (("EVALSHA", digest, "0"), "write effect"),
    ]

    def client(port: int) -> None:
        with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as sock, sock.makefile("rb") as replies:
            sock.sendall(b"".join(command(*words) for words, _ in steps) + command("QUIT"))
            assert len(ReplyParser().feed(replies.read())) == len(steps) + 1

    master = cluster.redis.addresses[cluster.redis.members.index(cluster.redis.leader)]
    *seen, _ = observed("redis", master, client)
    assert [each.traits for each in seen] == [traits for _, traits in steps]
    assert seen[-3].request.publications == [("news", b"a")]
    assert seen[-2].request.names["script"] == seen[-1].request.names["script"] == [digest]
