"""Tests specific to the decision log in Apache's or Quorate's ZooKeeper.

``test_decision_logs`` has the common contract.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from itertools import count
from typing import Any

import pytest
from kazoo.client import KazooClient
from kazoo.security import make_acl, make_digest_acl
from tests.libraries.support.bank import TRANSACTION_TIMEOUT
from tests.support.clusters import running_ensemble
from tests.support.ensembles import THEIRS_IN_COMPAT
from tests.support.flaky_proxy import FlakyProxy
from tests.support.limits import TIMEOUT_S
from tests.support.processes import in_a_child, wait_until
from tests.support.zookeeper_wire import RawClient, ServerClosedError

from quorate.common.address import split_host_port
from quorate.errors import UsageError
from quorate.servers.zookeeper.protocol.constants import Op
from quorate.transactions import AbortedError, Coordinator
from quorate.transactions.drivers.ensemble import EnsembleError, get
from quorate.transactions.drivers.kazoo import KazooConnection
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.gtid import Gtid, new
from quorate.transactions.logs import zookeeper
from quorate.transactions.logs.zookeeper import ZooKeeperLog
from quorate.transactions.protocol.flow import invoke
from quorate.transactions.protocol.participant import Branch
from quorate.transactions.protocol.records import Decision, DecisionRecord, Resolution, amended
from quorate.transactions.sync import Coordinator as BlockingCoordinator

pytestmark = pytest.mark.slow

BEGAN = 1_800_000_000.0
_spaces = count()
_random = count(1)


@pytest.fixture(scope="module", params=THEIRS_IN_COMPAT)
def ensemble(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    settings = {"minSessionTimeout": "1000"}
    with running_ensemble(request.param, tmp_path_factory.mktemp("ensemble"), settings=settings) as address:
        yield address


@pytest.fixture
def space() -> str:
    return f"space-{next(_spaces)}"


@contextmanager
def connected(hosts: str, **options: Any) -> Iterator[KazooClient]:
    client = KazooClient(hosts, **options)
    client.start()
    try:
        yield client
    finally:
        client.stop()
        client.close()


def gtid_of(space: str) -> Gtid:
    return new(space, BEGAN, 5.0, next(_random))


def commit(gtid: Gtid) -> DecisionRecord:
    return DecisionRecord(gtid, Decision.COMMIT, [], gtid.began, "one")


def do(log: Any, method: str, *arguments: Any) -> Any:
    return BlockingExecutor().run(invoke(method, log, getattr(log, method), *arguments))


def test_znode_layout_matches_the_documented_format(ensemble: str, space: str) -> None:
    gtid = new(space, BEGAN, 5.0, 1)
    with (
        closing(ZooKeeperLog(f"zookeeper://{ensemble}", space)) as log,
        connected(ensemble) as client,
    ):
        do(log, "decide", commit(gtid))
        root = f"/quorate/txn/{space}"
        assert sorted(client.get_children(root)) == ["d", "horizon"]
        buckets = client.get_children(f"{root}/d")
        assert sorted(buckets) == [f"{number:02x}" for number in range(256)]
        (bucket,) = [bucket for bucket in buckets if client.get_children(f"{root}/d/{bucket}")]
        assert json.loads(client.get(f"{root}/d/{bucket}/{gtid.text}")[0])["decision"] == "commit"
        assert client.get(f"{root}/horizon")[0] == b"0.0"


def test_records_use_the_acl_of_the_client(ensemble: str, space: str) -> None:
    acl = [make_digest_acl("app", "secret", all=True)]
    gtid = gtid_of(space)
    root = f"/guarded-{space}"
    with connected(ensemble, auth_data=[("digest", "app:secret")], default_acl=acl) as client:
        log = ZooKeeperLog(client, space, root=root)
        do(log, "decide", commit(gtid))
        do(log, "amend", [commit(gtid)])
        assert [record.gtid for record in do(log, "records")] == [gtid]
        assert do(log, "write_register", "events", "a", 0, b"private")
        assert not do(log, "write_register", "events", "a", 0, b"again")
        assert do(log, "registers", "events") == [("a", 1, b"private")]
        paths = [root, *[f"{root}/{space}{below}" for below in ("", "/horizon", "/d/00", "/r", "/r/events/a")]]
        assert [client.get_acls(path)[0] for path in paths] == [acl] * len(paths)
    with closing(ZooKeeperLog(f"zookeeper://{ensemble}", space, root=root)) as unauthorized:
        for call in (
            ("decide", commit(gtid)),
            ("read", gtid),
            ("records",),
            ("registers", "events"),
            ("read_register", "events", "a"),
            ("write_register", "events", "a", 1, b""),
            ("write_register", "other", "a", 0, b""),
        ):
            with pytest.raises(EnsembleError, match="its ACL does not allow that"):
                do(unauthorized, *call)


def test_register_outlives_the_versions_of_its_znode(
    ensemble: str, space: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(zookeeper, "_ZNODE_VERSIONS", 3)
    with closing(ZooKeeperLog(f"zookeeper://{ensemble}", space)) as log:
        for version in range(7):
            assert do(log, "write_register", "events", "a", version, b"new")
            assert not do(log, "write_register", "events", "a", version, b"stale")
            assert do(log, "read_register", "events", "a") == ("a", version + 1, b"new")
        ((_, stat),) = log.ensemble.request(get(f"{log.root}/r/events/a"))
        assert stat.version == 0


def test_log_works_in_a_forked_process(ensemble: str, space: str) -> None:
    with (
        closing(ZooKeeperLog(f"zookeeper://{ensemble}", space)) as log,
        connected(ensemble) as client,
    ):
        do(log, "decide", commit(gtid_of(space)))
        given = ZooKeeperLog(client, space)

        def child() -> None:
            do(log, "decide", commit(gtid_of(space)))
            assert len(do(log, "records")) == 2
            log.close()
            with pytest.raises(UsageError, match="was created before this process was forked"):
                do(given, "records")

        in_a_child(child)
        next(_random)
        do(log, "decide", commit(gtid_of(space)))
        assert len(do(given, "records")) == 3


def test_chroot(ensemble: str, space: str) -> None:
    gtid = gtid_of(space)
    address = f"zookeeper://{ensemble}/apps/{space}"
    with connected(ensemble) as client:
        with closing(ZooKeeperLog(address)) as log:
            with pytest.raises(EnsembleError, match=f"has no /apps/{space}, the path in the address; create it first"):
                do(log, "decide", commit(gtid))
            client.ensure_path(f"/apps/{space}")
            do(log, "decide", commit(gtid))
            assert [record.gtid for record in do(log, "records")] == [gtid]
        assert client.get_children(f"/apps/{space}/quorate/txn") == ["default"]


def test_log_with_a_missing_horizon_is_not_treated_as_new(ensemble: str, space: str) -> None:
    with closing(ZooKeeperLog(f"zookeeper://{ensemble}", space)) as log:
        do(log, "decide", commit(gtid_of(space)))
        with connected(ensemble) as client:
            client.delete(f"/quorate/txn/{space}/horizon")
        with pytest.raises(
            EnsembleError, match=rf"cannot be written: znode /quorate/txn/{space}/horizon: it does not exist"
        ):
            do(log, "decide", commit(gtid_of(space)))
    with closing(ZooKeeperLog(f"zookeeper://{ensemble}", space)) as log:
        for method in ("decide", "read"):
            gtid = gtid_of(space)
            with pytest.raises(EnsembleError, match="the horizon is missing"):
                do(log, method, commit(gtid) if method == "decide" else gtid)


def test_oversized_decision_aborts(ensemble: str, space: str) -> None:
    """An ensemble would close the connection on every attempt to send it."""
    with BlockingCoordinator(
        f"zookeeper://{ensemble}", space=space, sweep_every=None, timeout=TRANSACTION_TIMEOUT
    ) as coordinator:
        large = coordinator.transaction()
        with (
            pytest.raises(AbortedError, match=r"are 1\d{6} bytes, and a request to ZooKeeper has 1000000 at most"),
            large as tx,
        ):
            tx.znodes.create(f"/large-{space}", b"x" * 999_990)
        with coordinator.transaction() as tx:
            tx.znodes.create(f"/large-{space}", b"x" * 999_000)


def test_unstarted_client_is_reported(ensemble: str) -> None:
    log = ZooKeeperLog(KazooClient(ensemble), timeout=0.1)
    with pytest.raises(
        EnsembleError,
        match=r"no connection to ZooKeeper at .* in 0\.1 s; the KazooClient is CLOSED; your program has to start it",
    ):
        do(log, "read", gtid_of("default"))


def expire(client: KazooClient, address: str) -> None:
    """Expire the client's session by attaching a second client to it and closing that."""
    before = session, password = client.client_id
    host, port = split_host_port(address)

    def is_closed() -> bool:
        # kazoo reconnects by itself, and may take the session back before the request arrives.
        with suppress(ServerClosedError), RawClient(host, port, session=session, password=password) as other:
            if not other.handshake.session:
                return True
            other.call(Op.CLOSE_SESSION)
        return False

    wait_until(is_closed, TIMEOUT_S, "the session is closed")
    wait_until(lambda: client.client_id not in (None, before), TIMEOUT_S, "the client has a new session")


def test_expired_session_is_replaced(ensemble: str, space: str) -> None:
    gtid = gtid_of(space)
    with connected(ensemble) as client:
        log = ZooKeeperLog(client, space)
        do(log, "decide", commit(gtid))
        expire(client, ensemble)
        assert do(log, "read", gtid).decision is Decision.COMMIT
        assert do(log, "decide", commit(gtid_of(space))).decision is Decision.COMMIT


def test_batched_reads_must_share_one_session(ensemble: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A new session may see an older state, which would make the order of two reads meaningless."""

    requests: list[Any] = []

    with connected(ensemble) as client:
        connection = KazooConnection(client)
        real_get_async = client.get_async

        def get_async(path: str) -> Any:
            if requests:
                # A pending response would be lost with the session.
                requests[0].get(timeout=TIMEOUT_S)
                expire(client, ensemble)
            requests.append(real_get_async(path))
            return requests[-1]

        with monkeypatch.context() as patch:
            patch.setattr(client, "get_async", get_async)
            with pytest.raises(EnsembleError, match="the session changed during the request"):
                connection.request([get("/"), get("/")], 60.0)
        assert len(connection.request([get("/"), get("/")], 60.0)) == 2


def test_retry_after_a_lost_response_returns_the_first_decision(ensemble: str, space: str) -> None:
    with FlakyProxy(0.0) as proxy:
        proxy.target = ensemble
        with closing(ZooKeeperLog(f"zookeeper://{proxy.address}", space)) as log:
            do(log, "read", gtid_of(space))
            gtid = gtid_of(space)

            def cut(when: str, point: str) -> None:
                if (when, point) == ("before", "log: commit"):
                    proxy.due = 1

            with pytest.raises(EnsembleError, match="connection loss"):
                BlockingExecutor(cut).run(invoke("decide", log, log.decide, commit(gtid)))
            assert proxy.cuts == 1
            with closing(ZooKeeperLog(f"zookeeper://{ensemble}", space)) as other:
                assert do(other, "read", gtid).decision is Decision.COMMIT
            assert do(log, "decide", DecisionRecord(gtid, Decision.ABORT, [], BEGAN, "one")).decision is Decision.COMMIT


def test_unreachable_ensemble_is_reported() -> None:
    why = r"no connection to ZooKeeper at 127\.0\.0\.1:1 in 0\.2 s$"
    with closing(ZooKeeperLog("zookeeper://127.0.0.1:1", timeout=0.2)) as log, pytest.raises(EnsembleError, match=why):
        do(log, "read", gtid_of("default"))


@pytest.mark.parametrize(
    "address",
    [
        "zookeeper://",
        "zookeeper://host:port",
        "zookeeper://one:2181,,two:2181",
        "zookeeper://one:2181/a//b",
        "zookeeper:///a",
    ],
)
@pytest.mark.parametrize("kind", [Coordinator, BlockingCoordinator])
def test_invalid_address_is_rejected(address: str, kind: Any) -> None:
    with pytest.raises(
        UsageError, match=r"is not a valid address \(.*\), expected zookeeper://host:port,host:port/chroot"
    ):
        kind(address)


def test_invalid_root_is_rejected() -> None:
    with pytest.raises(UsageError, match="'quorate' is not a valid znode path, expected one like /app/leader"):
        ZooKeeperLog("zookeeper://host:2181", root="quorate")


def test_address_works_without_kazoo(ensemble: str, space: str) -> None:
    program = (
        "import sys; sys.modules['kazoo'] = None; sys.modules['kazoo.client'] = None\n"
        "from quorate.transactions.sync import Coordinator\n"
        f"with Coordinator('zookeeper://{ensemble}', space='{space}') as coordinator:\n"
        f"    with coordinator.transaction() as tx: tx.znodes.create('/{space}')\n"
        "    print(tx.state)\n"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout == "committed\n"


def settled(log: ZooKeeperLog, space: str) -> DecisionRecord:
    """Store a finished decision, which the next listing moves to the archive."""
    record = amended(commit(gtid_of(space)), done=True)
    do(log, "decide", commit(record.gtid))
    do(log, "amend", [record])
    return record


def test_record_is_not_archived_if_it_is_forgotten_or_changed_during_the_listing(ensemble: str, space: str) -> None:
    with closing(ZooKeeperLog(f"zookeeper://{ensemble}", space)) as log:
        forgotten, reopened, changed = (settled(log, space) for _ in range(3))
        do(log, "forget", [forgotten.gtid], 0.0)
        do(log, "amend", [amended(reopened, heuristic={"a": "aborted"})])
        do(log, "amend", [amended(changed, branches=[Branch(changed.gtid, "b")])])
        do(log, "_archive", [(record, 1) for record in (forgotten, reopened, changed)])
        assert [record.gtid for record in do(log, "records")] == [reopened.gtid]
        assert [len(record.branches) for record in do(log, "finished", "", 10)] == [1]


def test_archived_record_that_is_reopened_is_listed_once_and_keeps_all_notes(ensemble: str, space: str) -> None:
    with closing(ZooKeeperLog(f"zookeeper://{ensemble}", space)) as log:
        record = settled(log, space)
        do(log, "records")
        do(log, "amend", [amended(record, branches=[Branch(record.gtid, "b")])])
        assert [len(each.branches) for each in do(log, "finished", "", 10)] == [1]
        reopened = amended(record, heuristic={"a": "aborted"})
        do(log, "amend", [reopened])
        assert (len(do(log, "records")), do(log, "finished", "", 10)) == (1, [])
        do(log, "amend", [amended(reopened, resolved=Resolution("operator", BEGAN, "repaired"))])
        (archived,) = do(log, "finished", "", 10)
        assert (archived.heuristic, len(archived.branches)) == ({"a": "aborted"}, 1)


def test_amendment_of_a_forgotten_record_does_not_bring_it_back(ensemble: str, space: str) -> None:
    with closing(ZooKeeperLog(f"zookeeper://{ensemble}", space)) as log:
        record = settled(log, space)
        do(log, "forget", [record.gtid], 0.0)
        do(log, "amend", [amended(record, heuristic={"a": "aborted"})])
        assert do(log, "read", record.gtid) is None


@pytest.mark.parametrize(("method", "error"), [("records", "cannot be read"), ("amend", "cannot be changed")])
def test_record_that_an_acl_protects_is_an_error_and_not_skipped(
    ensemble: str, space: str, method: str, error: str
) -> None:
    with closing(ZooKeeperLog(f"zookeeper://{ensemble}", space)) as log, connected(ensemble) as client:
        record = settled(log, space)
        client.set_acls(log._path(record.gtid), [make_acl("world", "anyone", read=method == "amend", admin=False)])
        with pytest.raises(EnsembleError, match=error):
            do(log, method, *([[record]] if method == "amend" else []))
