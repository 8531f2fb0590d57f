"""What clients of a sharded store observe when a coordinator abandons a cross-shard transaction at each step."""

import asyncio
import http.client
import json
import socket
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from tests.support.kv_cluster import KEY, TIMEOUT_S, KvCluster
from tests.support.processes import wait_until
from tests.support.shards import SHARDS, Steps

from quorate.cli.main import main
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.kv.client import (
    ConflictError,
    DeadlineExceededError,
    LockedError,
    RequestRejectedError,
    absent,
    delete,
    delete_prefix,
    exists,
    put,
    version_is,
)
from quorate.kv.client.aio import Client as AsyncClient
from quorate.kv.client.credentials import proof_from
from quorate.kv.client.sync import Client, Transaction
from quorate.kv.protocol import commands, coordinator_auth, wire
from quorate.kv.protocol.decisions import GRACE
from quorate.transactions.protocol.records import Decision

KEYS = ("a", "n", "z")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    with KvCluster(tmp_path_factory.mktemp("shards"), settings=SHARDS) as running:
        yield running


@pytest.fixture
def kv(cluster: KvCluster) -> Iterator[Client]:
    """Yield a client of a store that has only KEYS, set to ``old``. The test must leave nothing prepared."""
    with cluster.client() as client:
        for item in client.list():
            client.delete(item.key)
        for key in KEYS:
            client.put(key, b"old")
        yield client
        assert [held for group in client.coordinator.groups() for held in client.coordinator.held(group)] == []


def values(kv: Client) -> list[bytes | None]:
    return [None if item is None else item.value for item in map(kv.get, KEYS)]


# ---- readers


def test_decided_commit_is_immediately_visible_to_all_readers(kv: Client, cluster: KvCluster) -> None:
    """The coordinator crashed after the decision and before notifying any shard."""
    for number, key in enumerate(KEYS):
        steps = Steps(kv)
        value = b"%d" % number
        steps.prepare(*KEYS, value=value)
        assert kv.get(key) is not None
        steps.decide()
        with cluster.client() as reader:
            item = reader.get(key)
            assert item is not None
            assert item.value == value
        assert steps.outcome(key) == commands.COMMITTED
        assert values(kv) == [value] * 3
        # The commit is applied only once.
        assert [item.version for item in map(kv.get, KEYS) if item is not None] == [number + 2] * 3


def test_list_resolves_intents_in_all_shards(kv: Client) -> None:
    steps = Steps(kv)
    steps.prepare(*KEYS, "aa", "o")
    assert [item.value for item in kv.list(end="q")] == [b"old"] * 2
    steps.decide()
    assert [(item.key, item.value) for item in kv.list(end="q")] == [(key, b"new") for key in ("a", "aa", "n", "o")]
    assert kv.list(start="z", limit=1)[0].value == b"new"


def test_first_page_resolves_intents_of_later_pages(kv: Client, cluster: KvCluster) -> None:
    """Later pages use the first page's revision, so that revision must include commits decided in their range."""
    for at in range(5):
        kv.put(f"b{at}", b"old")
    steps = Steps(kv)
    steps.prepare("b4", "n")
    steps.decide()
    found = asyncio.run(_pages(cluster.addresses))
    assert found == [("a", b"old"), *[(f"b{at}", b"old") for at in range(4)], ("b4", b"new")]
    assert values(kv) == [b"old", b"new", b"old"]


async def _pages(addresses: Any) -> list[tuple[str, bytes]]:
    async with AsyncClient(addresses) as client:
        deadline = asyncio.get_running_loop().time() + 5
        found = []
        at, revision = b"a", 0
        while at:
            page = await client._requests.page(at, b"c", deadline, 5, limit=2, revision=revision)
            found += [(item.key, item.value) for item in page.items]
            at, revision = page.next, revision or page.revision
        return found


def test_aborted_writes_are_invisible(kv: Client) -> None:
    steps = Steps(kv)
    steps.prepare(*KEYS)
    steps.decide(Decision.ABORT)
    assert values(kv) == [b"old"] * 3
    assert [steps.outcome(key) for key in KEYS] == [commands.ABORTED] * 3


def test_readers_see_old_values_before_decision_without_waiting(kv: Client) -> None:
    steps = Steps(kv, timeout=60.0)
    steps.prepare(*KEYS)
    assert values(kv) == [b"old"] * 3
    assert [item.value for item in kv.list(end="q")] == [b"old"] * 2
    assert [steps.outcome(key) for key in KEYS] == [commands.PREPARED] * 3
    steps.decide()
    assert values(kv) == [b"new"] * 3


@pytest.mark.parametrize("staleness", [0.0, 5.0])
def test_readers_abort_expired_transaction(kv: Client, staleness: float) -> None:
    steps = Steps(kv, timeout=0.001)
    steps.prepare(*KEYS)

    def aborted() -> bool:
        item = kv.get("n", staleness=staleness)
        assert item is not None
        assert item.value == b"old"
        return steps.outcome("n") == commands.ABORTED

    wait_until(aborted, 30.0, "a reader has aborted the transaction")
    record = steps.read()
    assert record is not None
    assert (record.decision, record.reason) == (Decision.ABORT, "undecided, and its time is up")
    assert time.time() > steps.gtid.deadline + GRACE / SECOND
    # A coordinator that returns late gets the abort decision.
    assert steps.decide().decision is Decision.ABORT
    with pytest.raises(RequestRejectedError, match="aborted before it was prepared"):
        steps.prepare("n")
    assert values(kv) == [b"old"] * 3


def test_transaction_behind_horizon_is_aborted(kv: Client) -> None:
    """The horizon has passed the transaction, so it can never be decided."""
    steps = Steps(kv, timeout=0.001)
    steps.prepare("n")
    horizon = steps.log.prefix + "horizon"
    kv.coordinator.decisions(kv.put, horizon, repr(time.time() + 3600).encode())
    wait_until(
        lambda: kv.get("n") is not None and steps.outcome("n") == commands.ABORTED, 30.0, "the transaction is aborted"
    )
    assert kv.coordinator.decisions(kv.get, steps.log.key(steps.gtid)) is None
    kv.coordinator.decisions(kv.delete, horizon)


# ---- writers


def test_writers_resolve_decided_intents(kv: Client) -> None:
    for decision, version in ((Decision.COMMIT, 3), (Decision.ABORT, 4)):
        steps = Steps(kv)
        steps.prepare(*KEYS)
        steps.decide(decision)
        assert kv.put("a", b"mine") == version
        kv.commit([exists("n")], [put("o", b"")])
        assert kv.delete("z") is True
        kv.put("z", b"old")
        assert kv.get("a").value == b"mine"  # type: ignore[union-attr]  # the key was just written
    kv.put("z", b"old")


def test_writer_waits_for_decision(kv: Client, cluster: KvCluster) -> None:
    steps = Steps(kv, timeout=60.0)
    steps.prepare(*KEYS)
    done: list[int] = []
    with cluster.client() as other:
        writer = threading.Thread(target=lambda: done.append(other.put("a", b"mine")))
        writer.start()
        with pytest.raises(LockedError, match=f"keys are locked by transaction {steps.gtid.text}") as caught:
            kv.put("n", b"impatient", timeout=3.0)
        assert caught.value.transactions == [steps.gtid.text]
        assert not caught.value.maybe_done
        assert isinstance(caught.value, DeadlineExceededError)
        assert not done
        steps.decide()
        writer.join()
    assert done == [3]
    assert [item.value for item in kv.list(end="q")] == [b"mine", b"new"]
    assert values(kv)[2] == b"new"


@pytest.mark.parametrize(
    "what", ["put", "put on a version", "commit", "delete", "range", "transact", "reads in a transaction"]
)
def test_writers_abort_expired_transaction(kv: Client, what: str) -> None:
    steps = Steps(kv, timeout=0.001)
    steps.prepare(*KEYS)

    def transaction(tx: Transaction) -> None:
        tx.get("n")
        tx.put("nn" if what.startswith("reads") else "n", b"")

    operations: dict[str, Callable[[], object]] = {
        "put": lambda: kv.put("n", b""),
        "put on a version": lambda: kv.put("n", b"", version=1),
        "commit": lambda: kv.commit([version_is("n", 1)], [put("o", b"")]),
        "delete": lambda: kv.delete("n"),
        "range": lambda: kv.commit([], [delete_prefix("n")]),
    }
    operations.get(what, lambda: kv.transact(transaction))()
    assert steps.outcome("n") == commands.ABORTED
    record = steps.read()
    assert record is not None
    assert record.decision is Decision.ABORT
    assert values(kv)[::2] == [b"old"] * 2
    kv.put("n", b"old")


def test_condition_is_evaluated_after_intent_is_resolved(kv: Client) -> None:
    steps = Steps(kv)
    steps.prepare(*KEYS)
    steps.decide()
    with pytest.raises(ConflictError):
        kv.put("n", b"", version=1)
    steps = Steps(kv)
    steps.prepare(*KEYS, value=b"newer")
    steps.decide(Decision.ABORT)
    assert kv.put("n", b"", version=2) == 3
    values(kv)


def test_external_decision_log_leaves_old_values_and_blocks_writers(kv: Client) -> None:
    steps = Steps(kv, timeout=0.001, decided_here=False)
    steps.prepare("n")
    assert kv.get("n").value == b"old"  # type: ignore[union-attr]  # the key exists
    with pytest.raises(
        LockedError, match=rf"locked by transaction {steps.gtid.text}, whose decision is stored elsewhere"
    ):
        kv.put("n", b"", timeout=GRACE / SECOND + 3.0)
    (held,) = kv.coordinator.held(kv.coordinator.groups(["n"])[0])
    assert (held.id, held.decision, held.deadline) == (steps.id, "", steps.gtid.deadline)
    kv.coordinator.finish(held.group, held.id, True, held.deadline)
    assert kv.get("n").value == b"new"  # type: ignore[union-attr]  # the key exists


def test_invalid_decision_key_is_never_written(kv: Client) -> None:
    """The preparer names the decision key. That must not let it make other clients write to arbitrary keys."""
    wrong = [
        "n2",
        "quorate/txn/x",
        f"quorate/txn/x/d/{'y' * 10}",
        "quorate/txn/a/b/d/{}",
        "quorate/txn//d/{}",
        "o/d/{}",
    ]
    found: list[tuple[str, Steps]] = []
    for number, decision in enumerate(wrong):
        steps = Steps(kv, timeout=0.001)
        steps.decision = decision.format(steps.gtid.text)
        steps.prepare(f"n/{number}")
        found.append((f"n/{number}", steps))
    late = found[-1][1].gtid.deadline + GRACE / SECOND
    wait_until(lambda: time.time() > late, 30.0, "the transactions have expired")
    for key, steps in found:
        with pytest.raises(LockedError):
            kv.put(key, b"", timeout=2.0)
        assert kv.get(key) is None
        kv.coordinator.finish(2, steps.id, False, steps.gtid.deadline)
        assert kv.coordinator.decisions(kv.get, steps.decision) is None


def test_decision_keys_are_hidden_from_clients(kv: Client, cluster: KvCluster) -> None:
    steps = Steps(kv)
    steps.decide()
    key = steps.log.key(steps.gtid)
    assert kv.coordinator.decisions(kv.get, key) is not None
    for call in (
        lambda: kv.get(key),
        lambda: kv.put(key, b"mine"),
        lambda: kv.delete(key),
        lambda: kv.commit([version_is(key, 1)], [put("quorate/y", b"")]),
    ):
        with pytest.raises(RequestRejectedError, match="hold the decisions of transactions"):
            call()
    kv.put("quorate", b"before")
    kv.put("quorate/txo", b"behind")
    assert [item.key for item in kv.list("quorate")] == ["quorate", "quorate/txo"]
    assert kv.list("quorate/txn/") == kv.list(key) == []
    # In the Consul API, a decision key is not found, and prefix operations skip it.
    web = http.client.HTTPConnection(cluster.http(1), timeout=TIMEOUT_S)

    def send(method: str, path: str, body: str = "") -> tuple[int, bytes]:
        web.request(method, path, body)
        response = web.getresponse()
        return response.status, response.read()

    assert send("GET", f"/v1/kv/{key}")[0] == 404
    assert send("PUT", f"/v1/kv/{key}", "mine")[0] == 403
    assert send("DELETE", f"/v1/kv/{key}")[0] == 403
    assert send("GET", "/v1/kv/quorate?keys") == (200, b'["quorate","quorate/txo"]')
    assert send("DELETE", "/v1/kv/quorate?recurse") == (200, b"true")
    web.close()
    assert kv.list("quorate") == []
    assert kv.coordinator.decisions(kv.get, key) is not None


# ---- single-shard transactions


def test_read_only_transaction_sees_all_earlier_decisions(kv: Client, cluster: KvCluster) -> None:
    """The first read is at a revision before the commit is applied.

    Another client resolves the intent before the second read, so that read finds no intent.
    """
    steps = Steps(kv)
    steps.prepare("nb", "z")
    kv.put("na", b"old")
    steps.decide()
    assert kv.get("z").value == b"new"  # type: ignore[union-attr]  # the key was just committed
    tries: list[int] = []
    with cluster.client() as other:

        def read_both(tx: Transaction) -> tuple[object, object]:
            tries.append(0)
            first = tx.get("na")
            if len(tries) == 1:
                assert other.get("nb") is not None
            return first, tx.get("nb")

        _, second = kv.transact(read_both)
    assert second is not None
    assert len(tries) == 2


def test_watch_sees_transaction_at_finish_with_one_revision(kv: Client, cluster: KvCluster) -> None:
    steps = Steps(kv, timeout=60.0)
    kv.put("nz", b"before")
    steps.prepare("n", "na", "a")
    with cluster.client() as other:
        item = kv.get("nz")
        assert item is not None
        # watch() returns a generator
        with closing(other.watch("n", after=item.modified - 1)) as events:  # type: ignore[type-var]
            assert next(events).key == "nz"
            kv.put("nz", b"meanwhile")
            assert next(events).key == "nz"
            steps.decide()
            assert kv.get("n") is not None
            found = [next(events), next(events)]
        assert [(event.key, event.item.value) for event in found if event.item] == [("n", b"new"), ("na", b"new")]
        assert found[0].revision == found[1].revision
    assert values(kv) == [b"new", b"new", b"old"]


# ---- wire protocol


class RawClient:
    """A client that sends raw requests."""

    def __init__(self, address: str) -> None:
        host, port = address.split(":")
        self._socket = socket.create_connection((host, int(port)), timeout=60)
        self.hello = self.send(wire.HELLO, wire.MAGIC + bytes((wire.VERSION,)))

    def send(self, op: int, body: bytes) -> tuple[int, bytes]:
        self._socket.sendall(wire.request(7, op, body))
        length, _, status = wire.HEAD.unpack(self._take(wire.HEAD.size))
        return status, self._take(length - 5)

    def _take(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            more = self._socket.recv(size - len(data))
            assert more
            data += more
        return data

    def close(self) -> None:
        self._socket.close()


def test_prepare_with_keys_in_several_shards_is_rejected(kv: Client) -> None:
    with pytest.raises(RequestRejectedError, match="the keys are in several shards"):
        kv.coordinator.prepare(1, "x/y", "", 0.0, [], [put("a", b""), put("z", b"")])


# ---- coordinator authorization


def _coordinator_requests(steps: Steps) -> list[tuple[int, bytes]]:
    """Return requests that only a coordinator may send. They have no effect on the test if they are executed."""
    id_ = steps.id.encode()
    commit = commands.commit_body([], [put("n", b"mine")])
    bodies = {
        commands.PREPARE: commands.prepare_body(b"x/y", b"", 0, commit, True),
        commands.FINISH: commands.finish_body(id_, True, 0),
        commands.TIDY: commands.tidy_body(b"x", 0),
    }
    writes = [wire.TWO_U32.pack(2, 0) + commands.pack_command(kind, body) for kind, body in bodies.items()]
    get = wire.GET_HEAD.pack(0, 0) + steps.decision.encode()
    return [*[(wire.WRITE, write) for write in writes], (wire.DECISION, bytes((wire.GET,)) + get)]


def test_unauthenticated_client_can_resolve_but_not_decide(kv: Client, cluster: KvCluster, tmp_path: Path) -> None:
    steps = Steps(kv, timeout=60.0)
    steps.prepare("n")
    leader = next(shard["leader"] for shard in kv.status()["shards"] if shard["group"] == 2)
    raw, other = (RawClient(cluster.client_address(leader)) for _ in range(2))
    with closing(raw), closing(other):
        challenge, foreign = (bytes.fromhex(json.loads(each.hello[1])["challenge"]) for each in (raw, other))
        assert challenge != foreign
        for proof in (
            b"",
            bytes(32),
            coordinator_auth.proof(KEY.encode(), foreign),
            coordinator_auth.proof(b"", challenge),
        ):
            assert raw.send(wire.PROVE, proof)[0] == wire.REFUSED
        for op, body in _coordinator_requests(steps):
            status, message = raw.send(op, body)
            assert status == wire.REFUSED
            assert message.startswith(b"this is for coordinators of transactions")
        settle = wire.U32.pack(2) + steps.id.encode()
        assert raw.send(wire.SETTLE, settle) == (wire.DONE, b"\0")
        assert steps.outcome("n") == commands.PREPARED
        steps.decide()
        assert raw.send(wire.SETTLE, settle) == (wire.DONE, b"\1")
        assert steps.outcome("n") == commands.COMMITTED
        # The coordinator key is sufficient, and it differs from the cluster key.
        cluster_key, own = cluster.folder / "1.key", tmp_path / "coordinators.key"
        assert main(["member", "key", str(own), "--for-coordinators", str(cluster_key)]) == 0
        assert KEY not in own.read_text()
        assert raw.send(wire.PROVE, proof_from(str(own), "", challenge)) == (wire.DONE, b"")
        assert [raw.send(op, body)[0] for op, body in _coordinator_requests(steps)] == [wire.DONE] * 4


def test_coordinator_reauthenticates_after_key_is_fixed(cluster: KvCluster, tmp_path: Path) -> None:
    key = tmp_path / "coordinators.key"
    key.touch(0o600)
    key.write_text("fedcba9876543210" * 4)
    with Client(cluster.addresses, key=key) as kv:
        steps = Steps(kv, timeout=60.0)
        with pytest.raises(RequestRejectedError, match="this is for coordinators"):
            steps.prepare("n")
        key.write_text(KEY)
        steps.prepare("n")
        steps.decide()
        assert kv.get("n") is not None


def test_server_named_key_file_must_be_a_private_key_file(tmp_path: Path) -> None:
    """A local server can name any file as the key file."""
    named, other, open_ = (tmp_path / name for name in ("a.key", "passwords", "open.key"))
    for file in (named, other, open_):
        file.touch(0o644 if file is open_ else 0o600)
        file.write_text(KEY)
    found = [proof_from("", str(file), b"challenge") for file in (named, other, open_, tmp_path / "no.key")]
    assert found == [coordinator_auth.proof(KEY.encode(), b"challenge"), b"", b"", b""]
    with pytest.raises(UsageError, match="users other than its owner may read"):
        Client("127.0.0.1:1", key=open_)


# ---- Consul API


def send(cluster: KvCluster, sid: int, method: str, path: str, body: bytes = b"") -> tuple[int, str]:
    request = urllib.request.Request(f"http://{cluster.http(sid)}{path}", data=body or None, method=method)
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


@pytest.mark.parametrize("sid", [1, 2, 3])
def test_consul_reads_see_decided_commit_on_every_member(kv: Client, cluster: KvCluster, sid: int) -> None:
    steps = Steps(kv)
    steps.prepare(*KEYS, "nn")
    assert send(cluster, sid, "GET", "/v1/kv/n?raw") == (200, "old")
    steps.decide()
    assert send(cluster, sid, "GET", "/v1/kv/n?raw") == (200, "new")
    status, body = send(cluster, sid, "GET", "/v1/kv/?keys")
    assert (status, [key for key in json.loads(body) if "/" not in key]) == (200, ["a", "n", "nn", "z"])
    assert values(kv) == [b"new"] * 3


def test_consul_writes_wait_briefly_and_name_the_locker(kv: Client, cluster: KvCluster) -> None:
    steps = Steps(kv, timeout=60.0)
    steps.prepare(*KEYS)
    message = (500, f"keys are locked by transaction {steps.gtid.text}, which is not decided yet")
    operations = json.dumps([{"KV": {"Verb": "get", "Key": "n"}}]).encode()
    assert send(cluster, 1, "PUT", "/v1/kv/n", b"mine") == message
    assert send(cluster, 2, "PUT", "/v1/txn", operations) == message
    assert send(cluster, 3, "PUT", "/v1/kv/na", b"mine") == (200, "true")
    steps.decide()
    assert json.loads(send(cluster, 2, "PUT", "/v1/txn", operations)[1])["Results"][0]["KV"]["Value"] == "bmV3"
    assert send(cluster, 1, "PUT", "/v1/kv/a", b"mine") == (200, "true")
    assert send(cluster, 3, "DELETE", "/v1/kv/z") == (200, "true")
    assert values(kv) == [b"mine", b"new", None]
    steps = Steps(kv, timeout=0.001)
    steps.prepare("n", value=b"late")
    time.sleep(max(steps.gtid.deadline + GRACE / SECOND - time.time(), 0))
    assert send(cluster, 1, "PUT", "/v1/kv/n?cas=0", b"no") == (200, "false")
    assert steps.outcome("n") == commands.ABORTED


def test_consul_blocking_query_returns_at_finish(kv: Client, cluster: KvCluster) -> None:
    item = kv.get("n")
    assert item is not None
    steps = Steps(kv, timeout=60.0)
    steps.prepare(*KEYS)
    responses: list[tuple[int, str]] = []
    path = f"/v1/kv/n?raw&index={item.modified}&wait=60s"
    waiting = threading.Thread(target=lambda: responses.append(send(cluster, 2, "GET", path)))
    waiting.start()
    steps.decide()
    assert values(kv) == [b"new"] * 3
    waiting.join()
    assert responses == [(200, "new")]


def test_consul_cross_shard_transaction_is_rejected(cluster: KvCluster) -> None:
    operations = [{"KV": {"Verb": "get", "Key": key}} for key in ("a", "n")]
    status, body = send(cluster, 1, "PUT", "/v1/txn", json.dumps(operations).encode())
    assert (status, body) == (400, "the keys are in several shards, expected one shard per transaction")


def test_metrics_count_intents(kv: Client, cluster: KvCluster) -> None:
    steps = Steps(kv, timeout=60.0)
    steps.prepare("n")
    assert kv.put("other", b"", version=0) == 1
    assert 'quorate_kv_intents{group="2"} 1.0' in _metrics(cluster, kv)
    kv.coordinator.finish(2, steps.id, False, steps.gtid.deadline)
    assert 'quorate_kv_intents{group="2"} 0.0' in _metrics(cluster, kv)
    kv.commit([absent("nobody")], [delete("other")])


def _metrics(cluster: KvCluster, kv: Client) -> str:
    leader = next(shard["leader"] for shard in kv.status()["shards"] if shard["group"] == 2)
    with urllib.request.urlopen(f"http://{cluster.http(leader)}/metrics", timeout=60) as response:
        return str(response.read().decode())
