"""What clients of the store observe while a transaction is prepared, and who may act as a coordinator."""

import json
import socket
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest
from tests.libraries.support.intents import Steps, no_wait_for_locks
from tests.support.kv_cluster import KEY, KvCluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.cli.main import main
from quorate.clients.kv import (
    DeadlineExceededError,
    LockedError,
    RequestRejectedError,
    absent,
    delete,
    put,
    version_is,
)
from quorate.clients.kv.credentials import proof_from
from quorate.clients.kv.records import delete_prefix
from quorate.clients.kv.sync import Client
from quorate.errors import UsageError
from quorate.servers.kv.protocol import commands, coordinator_auth, wire
from quorate.servers.kv.protocol.lock_wait import LockWait

KEYS = ("a", "n", "z")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    with KvCluster(tmp_path_factory.mktemp("intents")) as running:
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
        assert client.coordinator.held() == []


def values(kv: Client) -> list[bytes | None]:
    return [None if item is None else item.value for item in map(kv.get, KEYS)]


# ---- readers


def test_readers_see_old_values_before_finish_without_waiting(kv: Client) -> None:
    steps = Steps(kv)
    steps.prepare(*KEYS)
    assert values(kv) == [b"old"] * 3
    assert [item.value for item in kv.list(end="q")] == [b"old"] * 2
    steps.finish()
    assert values(kv) == [b"new"] * 3


# ---- writers


def test_writer_waits_for_finish(kv: Client, cluster: KvCluster) -> None:
    steps = Steps(kv)
    steps.prepare(*KEYS)
    gtid = steps.gtid.text
    done: list[int] = []
    with cluster.client() as other:
        with no_wait_for_locks(), pytest.raises(LockedError, match=f"keys are locked by transaction {gtid}") as caught:
            kv.put("n", b"impatient")
        assert caught.value.transactions == [gtid]
        assert not caught.value.maybe_done
        assert isinstance(caught.value, DeadlineExceededError)
        writer = threading.Thread(target=lambda: done.append(other.put("a", b"mine")))
        with patch.object(LockWait, "next_pause", autospec=True, side_effect=LockWait.next_pause) as pauses:
            writer.start()
            wait_until(lambda: pauses.call_count > 1, TIMEOUT_S, "the writer has tried again")
        assert not done
        steps.finish()
        writer.join()
    assert done == [3]
    assert [item.value for item in kv.list(end="q")] == [b"mine", b"new"]
    assert values(kv)[2] == b"new"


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
    kv.commit([], [delete_prefix("quorate")])
    assert kv.list("quorate") == []
    assert kv.coordinator.decisions(kv.get, key) is not None


# ---- watches


def test_watch_sees_transaction_at_finish_with_one_revision(kv: Client, cluster: KvCluster) -> None:
    steps = Steps(kv)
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
            steps.finish()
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
        self._socket = socket.create_connection((host, int(port)), timeout=TIMEOUT_S)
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


# ---- coordinator authorization


def _coordinator_requests(steps: Steps) -> list[tuple[int, bytes]]:
    """Return requests that only a coordinator may send. They have no effect on the test if they are executed."""
    id_ = steps.id.encode()
    commit = commands.commit_body([], [put("n", b"mine")])
    bodies = {
        commands.PREPARE: commands.prepare_body(b"x/y", 0, commit, True),
        commands.FINISH: commands.finish_body(id_, True, 0),
        commands.TIDY: commands.tidy_body(b"x", 0),
    }
    writes = [wire.U32.pack(0) + commands.pack_command(kind, body) for kind, body in bodies.items()]
    get = wire.GET_HEAD.pack(0, 0) + steps.log.key(steps.gtid).encode()
    return [*[(wire.WRITE, write) for write in writes], (wire.DECISION, bytes((wire.GET,)) + get)]


def test_unauthenticated_client_cannot_act_as_coordinator(kv: Client, cluster: KvCluster, tmp_path: Path) -> None:
    steps = Steps(kv)
    steps.prepare("n")
    leader = cluster.steady()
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
        assert len(kv.coordinator.held()) == 1
        steps.finish()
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
        steps = Steps(kv)
        with pytest.raises(RequestRejectedError, match="this is for coordinators"):
            steps.prepare("n")
        key.write_text(KEY)
        steps.prepare("n")
        steps.finish()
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


def test_metrics_count_intents(kv: Client, cluster: KvCluster) -> None:
    steps = Steps(kv)
    steps.prepare("n")
    assert kv.put("other", b"", version=0) == 1
    assert "quorate_kv_intents 1.0" in _metrics(cluster)
    steps.finish(commit=False)
    assert "quorate_kv_intents 0.0" in _metrics(cluster)
    kv.commit([absent("nobody")], [delete("other")])


def _metrics(cluster: KvCluster) -> str:
    leader = cluster.steady()
    with urllib.request.urlopen(f"http://{cluster.http(leader)}/metrics", timeout=TIMEOUT_S) as response:
        return str(response.read().decode())
