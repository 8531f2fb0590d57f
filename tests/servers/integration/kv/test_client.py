"""The key-value store's clients and command line, against real member processes."""

import asyncio
import json
import os
import re
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families
from tests.support.clusters import http_addresses, running_cluster, steady_leader, store_client
from tests.support.kv_cluster import KEY, KvCluster, format_store
from tests.support.kv_status import group_status
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, ServerProcess, in_a_child, wait_until

from quorate.clients.kv import (
    CompactedError,
    ConflictError,
    DeadlineExceededError,
    Event,
    LeaseExpiredError,
    RequestRejectedError,
    absent,
    delete,
    delete_prefix,
    exists,
    modified_at,
    put,
    value_is,
    version_is,
)
from quorate.clients.kv.aio import Client as AsyncClient
from quorate.clients.kv.records import Page
from quorate.clients.kv.sync import Client, Transaction
from quorate.clients.kv.transaction import AsyncTransaction
from quorate.errors import UsageError
from quorate.servers.kv.protocol.commands import Write
from quorate.testing import Kv, KvService


@pytest.fixture(scope="module")
def cluster() -> Iterator[KvService]:
    with running_cluster(kv=Kv(3, config={"history": 200, "history_mib": 2})) as running:
        yield running.kv


@pytest.fixture
def kv(cluster: KvService) -> Iterator[Client]:
    with store_client(cluster) as client:
        for item in client.list():
            client.delete(item.key)
        yield client


def test_the_manuals_conditional_write_fails_after_the_key_was_created_again(kv: Client, cluster: KvCluster) -> None:
    (call,) = re.findall(r"kv\.put.*(?=  # only if)", (ROOT / "docs/servers/kv.md").read_text())
    kv.put("stock/apples", b"10")
    (item,) = kv.list("stock/apples")
    kv.delete("stock/apples")
    assert kv.put("stock/apples", b"0") == item.version
    with pytest.raises(ConflictError):
        exec(call, {"kv": kv, "item": item})
    for words in (("set", "stock/apples", "9"), ("delete", "stock/apples")):
        assert quorate(cluster, "kv", *words, "--revision", str(item.modified))[0] == 1
    (current,) = kv.list("stock/apples")
    assert current.value == b"0"
    exec(call, {"kv": kv, "item": current})
    (written,) = kv.list("stock/apples")
    assert quorate(cluster, "kv", "delete", "stock/apples", "--revision", str(written.modified))[0] == 0


def test_versions_are_checked_and_returned(kv: Client) -> None:
    assert kv.get("k") is None
    assert kv.put("k", b"one", version=0) == 1
    assert kv.put("k", b"two") == 2
    item = kv.get("k")
    assert item is not None
    assert (item.key, item.value, item.version, item.lease) == ("k", b"two", 2, 0)
    assert item.created < item.modified
    with pytest.raises(ConflictError, match=r"^conflict: k is at version 2$") as caught:
        kv.put("k", b"three", version=1)
    assert [(found.key, found.version, found.modified) for found in caught.value.conflicts] == [
        (b"k", 2, item.modified)
    ]
    assert kv.put("k", b"three", revision=item.modified) == 3
    with pytest.raises(ConflictError, match=r"^conflict: other does not exist$"):
        kv.delete("other", version=1)
    assert kv.delete("k", version=3)
    assert not kv.delete("k")
    assert kv.put(b"\xff\x00bytes", b"") == 1
    assert kv.list()[0].key.encode("utf-8", "surrogateescape") == b"\xff\x00bytes"


def test_commit_is_atomic(kv: Client) -> None:
    kv.put("a", b"1")
    done = kv.commit([version_is("a", 1), absent("b")], [put("a", b"2"), put("b", b"2"), delete("c")])
    assert done.versions == [2, 1, 0]
    with pytest.raises(ConflictError) as caught:
        kv.commit(
            [exists("a"), exists("c"), value_is("a", b"1"), modified_at("b", done.revision)],
            [put("a", b"3"), delete_prefix("b")],
        )
    assert [(found.part, found.key) for found in caught.value.conflicts] == [(1, b"c"), (2, b"a")]
    assert [item.value for item in kv.list()] == [b"2", b"2"]
    assert kv.commit([], [delete_prefix("a"), delete_prefix("b")]).versions == [1, 1]
    assert kv.list() == []


def test_listing_and_historical_reads(kv: Client) -> None:
    for number in range(30):
        kv.put(f"dir/{number:02}", b"x" * number)
    kv.put("dis", b"")
    assert [item.key for item in kv.list("dir/")] == [f"dir/{number:02}" for number in range(30)]
    assert [item.key for item in kv.list("dir/", limit=3)] == ["dir/00", "dir/01", "dir/02"]
    assert [item.key for item in kv.list(start="dir/28", end="dis")] == ["dir/28", "dir/29"]
    assert [item.value for item in kv.list("dir/", keys_only=True, limit=2)] == [b"", b""]
    before = kv.list("dir/")[-1].modified
    kv.commit([], [delete_prefix("dir/")])
    assert kv.list("dir/") == []
    assert len(kv.list("dir/", revision=before)) == 30
    past = kv.get("dir/07", revision=before)
    assert past is not None
    assert past.value == b"x" * 7
    with pytest.raises(RequestRejectedError, match=r"^the store is at revision"):
        kv.get("dir/07", revision=before + 10**9)


@pytest.mark.slow
def test_reading_compacted_revision_raises(kv: Client) -> None:
    kv.put("k", b"")
    item = kv.get("k")
    assert item is not None
    for _ in range(450):
        kv.put("other", b"")
    with pytest.raises(CompactedError, match=r"^revisions before"):
        kv.get("k", revision=item.modified)
    with pytest.raises(CompactedError):
        next(kv.watch(after=item.modified))


def test_large_values_shorten_only_their_own_history(kv: Client) -> None:
    revision = kv.commit([], [put("k", b"1"), put("other", b"1")]).revision
    kv.put("k", b"2")
    kv.put("k", b"3")
    for _ in range(40):
        kv.put("other", bytes(100_000))
    assert [item.value for item in kv.list("k", revision=revision)] == [b"1"]
    item = next(kv.watch(key="k", after=revision)).item
    assert item is not None
    assert item.value == b"2"
    with pytest.raises(CompactedError):
        kv.list(revision=revision)
    with pytest.raises(CompactedError):
        next(kv.watch(key="other", after=revision))
    with pytest.raises(CompactedError) as raised:
        kv.get("other", revision=revision)
    assert [len(item.value) for item in kv.list("other", revision=raised.value.revision)] == [100_000]


@pytest.mark.slow
@pytest.mark.parametrize("reads_again", [True, False])
@pytest.mark.parametrize(
    "rival", [put("other", b""), put("a", b""), put("absent", b""), put("d/0", b""), delete("d/1")]
)
def test_a_compaction_restarts_a_transaction_only_after_a_conflict(
    cluster: KvService, kv: Client, rival: Write, reads_again: bool
) -> None:
    def function(transaction: Transaction) -> None:
        transaction.get("a")
        transaction.get("absent")
        transaction.list("d/")
        if kv.metrics.attempts == 1:
            other.compact(other.commit([], [rival]).revision)
        if reads_again:
            transaction.get("b")
        else:
            transaction.put("b", b"")

    kv.commit([], [put(key, b"old") for key in ("a", "d/1", "d/2")])
    with store_client(cluster) as other:
        kv.transact(function)
    assert kv.metrics.attempts == (1 if rival.key == b"other" else 2)


@pytest.mark.slow
def test_a_list_starts_again_if_its_revision_is_compacted(
    cluster: KvService, kv: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def page_and_compact(*arguments: Any, **options: Any) -> Page:
        found = await page(*arguments, **{**options, "limit": 1})
        if values:
            other.put("a", values.pop())
            other.compact(found.revision + 1)
        return found

    page, values = kv._inner._requests.page, [b"new"]
    kv.commit([], [put("a", b"old"), put("b", b"old")])
    monkeypatch.setattr(kv._inner._requests, "page", page_and_compact)
    with store_client(cluster) as other:
        items = kv.list()
        assert [item.value for item in items] == [b"new", b"old"]
        values.append(b"newer")
        with pytest.raises(CompactedError):
            kv.list(revision=items[0].modified)
        values += [b"again"] * 10_000
        with pytest.raises(DeadlineExceededError):
            kv.list(timeout=0.05)


@pytest.mark.slow
def test_a_new_watch_starts_later_if_its_revision_is_compacted(
    cluster: KvService, kv: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def page_and_write(*arguments: Any, **options: Any) -> Page:
        found = await page(*arguments, **options)
        other.put(key := keys.pop(), b"")
        if key == "unrelated":
            other.compact(found.revision + 1)
        return found

    page, keys = kv._inner._requests.page, ["watched", "unrelated"]
    monkeypatch.setattr(kv._inner._requests, "page", page_and_write)
    with store_client(cluster) as other:
        assert next(kv.watch(key="watched")).key == "watched"


@pytest.mark.slow
def test_manual_compaction(cluster: KvService, kv: Client) -> None:
    kv.put("k", b"1")
    kv.put("k", b"2")
    item = kv.get("k")
    assert item is not None
    assert kv.get("k", revision=item.modified - 1) is not None
    assert kv.compact(item.modified) == item.modified
    assert kv.get("k", revision=item.modified) is not None
    with pytest.raises(CompactedError):
        kv.get("k", revision=item.modified - 1)
    with pytest.raises(RequestRejectedError, match="compact: the store has no such revision"):
        kv.compact(item.modified + 1000)
    with pytest.raises(UsageError, match="a compaction at revision -1"):
        kv.compact(-1)
    assert quorate(cluster, "kv", "compact", str(item.modified)) == (0, f"{item.modified}\n", "")
    status, _, err = quorate(cluster, "kv", "compact", str(item.modified + 1000))
    assert (status, err) == (1, "quorate: compact: the store has no such revision\n")


@pytest.mark.slow
def test_members_expose_prometheus_metrics(cluster: KvService, kv: Client) -> None:
    kv.put("k", b"1")
    leader = steady_leader(cluster)

    def applied() -> set[int | None]:
        return {(group_status(address) or {}).get("applied") for address in http_addresses(cluster)}

    wait_until(
        lambda: len(found := applied()) == 1 and None not in found, TIMEOUT_S, "all members have applied the write"
    )
    shown = []
    for address in http_addresses(cluster):
        with urllib.request.urlopen(f"http://{address}/metrics", timeout=TIMEOUT_S) as response:
            assert response.headers["Content-Type"].startswith("text/plain; version=0.0.4")
            families = text_string_to_metric_families(response.read().decode())
            shown.append({sample.name: sample for family in families for sample in family.samples})
    assert [found["quorate_paxos_leading"].value for found in shown] == [float(sid == leader) for sid in (1, 2, 3)]
    assert {found["quorate_paxos_leader"].value for found in shown} == {float(leader)}
    assert {found["quorate_kv_keys"].value for found in shown} == {1.0}
    of_leader = shown[leader - 1]
    assert of_leader["quorate_kv_revision"].labels == {}
    assert of_leader["quorate_kv_commands_total"].value >= of_leader["quorate_kv_batches_total"].value > 0
    for found in shown:
        assert found["quorate_paxos_members"].value == 3
        assert found["quorate_journal_syncs_total"].value > 0
        assert found["quorate_journal_sync_seconds_total"].value > 0
        assert found["process_resident_memory_bytes"].value > 0


@pytest.mark.slow
@pytest.mark.parametrize("staleness", [0.0, 1.0, 1e9])
def test_every_member_serves_reads(cluster: KvService, kv: Client, staleness: float) -> None:
    kv.put("k", b"v")
    for address in cluster.addresses:
        with Client(address, timeout=TIMEOUT_S) as client:
            item = client.get("k", staleness=staleness)
            if staleness == 0.0:
                assert item is not None
                assert item.value == b"v"


@pytest.mark.slow
def test_closed_client_rejects_requests(cluster: KvService) -> None:
    client = Client(cluster.addresses)
    client.close()
    client.close()
    with pytest.raises(RequestRejectedError, match="closed"):
        client.get("k")

    async def closed() -> None:
        client = AsyncClient(cluster.hosts, timeout=TIMEOUT_S)
        await client.close()
        await client.get("k")

    with pytest.raises(RequestRejectedError, match="closed"):
        asyncio.run(closed())


def test_concurrent_transactions_each_apply_once(cluster: KvService, kv: Client) -> None:
    kv.put("sum", b"0")

    async def work() -> list[int]:
        clients = [AsyncClient(cluster.hosts, timeout=TIMEOUT_S) for _ in range(4)]

        async def increment(transaction: AsyncTransaction) -> int:
            item = await transaction.get("sum")
            assert item is not None
            await transaction.put("sum", b"%d" % (int(item.value) + 1))
            return int(item.value)

        try:
            return list(await asyncio.gather(*[clients[number % 4].transact(increment) for number in range(100)]))
        finally:
            for client in clients:
                await client.close()

    assert sorted(asyncio.run(work())) == list(range(100))
    item = kv.get("sum")
    assert item is not None
    assert (item.value, item.version) == (b"100", 101)


def test_transaction_reads_a_snapshot_and_detects_phantoms(cluster: KvService, kv: Client) -> None:
    kv.put("acc/a", b"50")
    kv.put("acc/b", b"50")
    attempts: list[None] = []
    with store_client(cluster) as other:

        def audit(transaction: Transaction) -> int:
            attempts.append(None)
            first = transaction.get("acc/a")
            assert first is not None
            if len(attempts) == 1:
                other.commit([], [put("acc/a", b"0"), put("acc/b", b"90"), put("acc/c", b"10")])
            total = sum(int(item.value) for item in transaction.list("acc/"))
            assert total == 100, "the transaction read an inconsistent state"
            transaction.put("sum", b"%d" % total)
            return total

        assert kv.transact(audit) == 100
    assert len(attempts) == 2, "the first attempt must conflict with the concurrent commit"


@pytest.mark.slow
def test_always_conflicting_transaction_fails_at_deadline(cluster: KvService, kv: Client) -> None:
    kv.put("acc", b"0")
    with store_client(cluster) as other:

        def always_conflicts(transaction: Transaction) -> None:
            transaction.get("acc")
            other.put("acc", b"0")
            transaction.put("never", b"")

        # The deadline passes between two attempts, during the commit, or during the read.
        why = (
            r"^transaction: timed out after 0\.3 s \(\d+ attempts failed\)$"
            r"|^transaction: timed out after 0\.3 s \(no response\); the write may or may not have been applied$"
            r"|^get: timed out after 0\.3 s \(no response\)$"
        )
        with pytest.raises(DeadlineExceededError, match=why):
            kv.transact(always_conflicts, timeout=0.3)
    assert kv.get("never") is None


def test_writes_are_discarded_if_transaction_function_raises(kv: Client) -> None:
    def fails(transaction: Transaction) -> None:
        transaction.put("k", b"")
        raise KeyError("of the user's")

    with pytest.raises(KeyError, match="of the user's"):
        kv.transact(fails)
    assert kv.get("k") is None


def test_transaction_with_a_forgotten_await_writes_nothing(kv: Client) -> None:
    async def forgets(transaction: Any) -> None:
        await transaction.put("k", b"")
        transaction.put("other", b"")

    with pytest.raises(UsageError, match=r"tx\.put\(\) at .*test_client.py:\d+ was not awaited"):
        kv._thread.run(kv._inner.transact(forgets))
    with pytest.raises(UsageError, match=r"forgets.* needs an event loop"):
        _ = kv.transact(forgets)
    assert kv.get("k") is None


@pytest.mark.slow
def test_watch_delivers_each_change_once_in_order(cluster: KvService, kv: Client) -> None:
    kv.put("w/before", b"")
    before = kv.get("w/before")
    assert before is not None
    seen: list[Event] = []

    def collect() -> None:
        with store_client(cluster) as other:
            for event in other.watch("w/", after=before.modified):
                seen.append(event)
                if event.key == "w/end":
                    return

    thread = threading.Thread(target=collect)
    thread.start()
    for number in range(50):
        kv.put(f"w/{number % 3}", b"%d" % number)
        kv.put("elsewhere", b"")
    kv.delete("w/1")
    kv.commit([], [put("w/x", b""), put("w/end", b"")])
    thread.join(TIMEOUT_S)
    values = [(event.key, event.item.value if event.item else None) for event in seen]
    assert values == [
        *[(f"w/{number % 3}", b"%d" % number) for number in range(50)],
        ("w/1", None),
        ("w/end", b""),
    ] or values == [
        *[(f"w/{number % 3}", b"%d" % number) for number in range(50)],
        ("w/1", None),
        ("w/end", b""),
        ("w/x", b""),
    ]
    revisions = [event.revision for event in seen]
    assert revisions == sorted(revisions)


@pytest.mark.slow
def test_lease_lives_as_long_as_its_client(cluster: KvService, kv: Client) -> None:
    events = kv.watch(key="mine")

    async def work() -> None:
        client = AsyncClient(cluster.hosts, timeout=TIMEOUT_S)
        lease = await client.lease(8.0)
        await client.put("mine", b"", lease=lease)
        await asyncio.sleep(11.0)  # More than the TTL, so only keep-alives can preserve the lease.
        assert await client.get("mine") is not None
        await client.close()

    started = threading.Event()
    seen: list[Event] = []

    def collect() -> None:
        started.set()
        for event in events:
            seen.append(event)
            if event.item is None:
                return

    thread = threading.Thread(target=collect)
    thread.start()
    started.wait()
    asyncio.run(work())
    thread.join(TIMEOUT_S)
    assert seen[-1].item is None, "the lease must expire after its client closes"
    with kv.lease(10) as lease:
        kv.put("mine", b"", lease=lease)
    assert kv.get("mine") is None
    with pytest.raises(LeaseExpiredError):
        kv.put("mine", b"", lease=lease)


@pytest.mark.slow
def test_usage_errors_have_clear_messages(cluster: KvService, kv: Client) -> None:
    with pytest.raises(UsageError, match=r"^a key of 0 bytes, expected 1 to 4096$"):
        kv.get("")
    with pytest.raises(UsageError, match=r"^a value of 1048577 bytes, expected at most 1048576$"):
        kv.put("k", b"x" * ((1 << 20) + 1))
    with pytest.raises(UsageError, match=r"'nowhere' is not a valid member address, expected host:port"):
        Client("nowhere")
    with (
        pytest.raises(DeadlineExceededError, match=r"^no member can be reached"),
        Client("127.0.0.1:1", timeout=0.2) as client,
    ):
        client.get("k")


@pytest.mark.slow
def test_sessions_survive_leader_failures(tmp_path: Path) -> None:
    """Every increment is applied exactly once while leaders are killed."""

    async def work(cluster: KvCluster) -> None:
        done = 0
        more = asyncio.Event()
        async with AsyncClient(cluster.addresses, timeout=60) as kv:
            await kv.put("n", b"0")

            async def increment(transaction: AsyncTransaction) -> None:
                item = await transaction.get("n")
                assert item is not None
                await transaction.put("n", b"%d" % (int(item.value) + 1))

            async def worker() -> None:
                nonlocal done
                while not stop:
                    await kv.transact(increment)
                    done += 1
                    more.set()

            stop = False
            workers = [asyncio.create_task(worker()) for _ in range(8)]
            for _ in range(3):
                before = done
                leader = await asyncio.to_thread(cluster.leader)
                cluster.kill(leader)
                async with asyncio.timeout(TIMEOUT_S):
                    while done < before + 20:
                        more.clear()
                        await more.wait()
                cluster.start(leader)
            stop = True
            await asyncio.gather(*workers)
            item = await kv.get("n")
            assert item is not None
            assert (int(item.value), item.version) == (done, done + 1)

    with KvCluster(tmp_path, 3) as cluster:
        asyncio.run(work(cluster))


def quorate(cluster: KvService | KvCluster, *words: str, text: str = "", http: bool = False) -> tuple[int, str, str]:
    environment = {
        **os.environ,
        "QUORATE_KV": ",".join(cluster.addresses),
    }
    if words[0] == "member":
        assert isinstance(cluster, KvCluster)
        words = (*words, "--data-dir", str(cluster.folder))
    done = subprocess.run(
        [sys.executable, "-m", "quorate", *words],
        input=text,
        capture_output=True,
        text=True,
        env=environment,
        timeout=TIMEOUT_S,
    )
    return done.returncode, done.stdout, done.stderr


@pytest.mark.slow
def test_kv_commands(cluster: KvService, kv: Client) -> None:
    assert quorate(cluster, "kv", "set", "k", "value") == (0, "1\n", "")
    assert quorate(cluster, "kv", "get", "k") == (0, "value", "")
    assert quorate(cluster, "kv", "set", "k", "-", "--version", "1", text="from a pipe") == (0, "2\n", "")
    assert quorate(cluster, "kv", "set", "k", "x", "--version", "1") == (
        1,
        "",
        "quorate: conflict: k is at version 2\n",
    )
    assert quorate(cluster, "kv", "list") == (0, "k\tfrom a pipe\n", "")
    status, out, _ = quorate(cluster, "kv", "get", "k", "--json")
    assert status == 0
    assert json.loads(out)["version"] == 2
    txn = json.dumps({"if": [{"key": "k", "version": 2}], "then": [{"put": "l", "value": "1"}, {"delete": "k"}]})
    status, out, err = quorate(cluster, "kv", "txn", "-", text=txn)
    assert (status, err) == (0, "")
    assert out.startswith("committed at revision ")
    assert quorate(cluster, "kv", "txn", "-", text=txn)[0] == 1
    assert quorate(cluster, "kv", "get", "k") == (1, "", "quorate: there is no key k\n")
    assert quorate(cluster, "kv", "delete", "l") == (0, "", "")
    for text, message in (
        ("nothing", "standard input: invalid JSON: Expecting value: line 1 column 1 (char 0)"),
        (
            '{"then": [{"put": "k"}]}',
            "standard input: then[0]: expected "
            '{"put": key, "value": text}, {"delete": key} or {"delete_prefix": prefix}',
        ),
        (
            '{"if": [{"key": "k", "version": "1"}]}',
            "standard input: if[0]: version: invalid condition or value '1'",
        ),
    ):
        assert quorate(cluster, "kv", "txn", "-", text=text) == (2, "", f"quorate: {message}\n")
    kv.put("w", b"1")
    item = kv.get("w")
    assert item is not None
    assert quorate(cluster, "kv", "watch", "--after", str(item.modified - 1), "--count", "1") == (
        0,
        f"{item.modified}\tw\tversion 1\t1\n",
        "",
    )


@pytest.mark.slow
def test_members_are_listed_added_replaced_and_removed(tmp_path: Path) -> None:
    with KvCluster(tmp_path, 3, spare=2) as cluster, cluster.client() as kv:
        for number in range(100):
            kv.put(f"k{number}", b"x")
        status, out, _ = quorate(cluster, "member", "list")
        assert status == 0
        assert [line.split()[0] for line in out.splitlines()[1:]] == ["1", "2", "3"]
        cluster.kill(3)
        cluster.start(4, join=True)
        advice = f"`quorate member add 4 --file {tmp_path}/4.toml {' '.join(cluster.options(4))}`"
        wait_until(lambda: advice in str(cluster.status(4)), TIMEOUT_S, "the joiner says how to add it")
        subprocess.run([sys.executable, "-m", *advice.strip("`").split()], check=True, timeout=TIMEOUT_S)
        status, out, err = quorate(cluster, "member", "replace", "3", "4", *cluster.options(4))
        assert (status, err) == (0, "")
        assert [line.split()[0] for line in out.splitlines()[1:]] == ["1", "2", "4"]
        assert quorate(cluster, "member", "lead", "4")[0] == 0
        assert cluster.steady() == 4
        cluster.kill(1)
        assert kv.put("after", b"") == 1
        cluster.kill(4)
        cluster.start(4)
        assert kv.put("after", b"") == 2
        cluster.start(1)
        status, out, err = quorate(cluster, "member", "remove", "1")
        assert (status, err) == (0, "")
        assert [line.split()[0] for line in out.splitlines()[1:]] == ["2", "4"]
        assert kv.put("after", b"") == 3
        status, _, err = quorate(cluster, "member", "add", "99", *cluster.options(5), "--timeout", "1")
        assert status == 1
        assert "member 99 did not catch up in 1 s: there is no connection with it; check that it is running" in err
        assert cluster.options(5)[1] in err
        assert "then run the same command again" in err


def test_removal_that_would_lose_quorum_is_rejected(tmp_path: Path) -> None:
    """Removing a live member while another is down would lose the quorum."""
    with KvCluster(tmp_path, 3) as cluster, cluster.client() as kv:
        cluster.kill(3)
        for sid in "12":
            status, _, err = quorate(cluster, "member", "remove", sid)
            assert status == 1
            assert "would have no quorum, because there is no connection with [3], or they are still catching up" in err
            assert ": start or remove these first" in err
        assert kv.put("after", b"") == 1
        assert quorate(cluster, "member", "remove", "3")[0] == 0
        assert kv.put("after", b"") == 2


@pytest.mark.slow
def test_duplicate_member_id_is_logged(tmp_path: Path) -> None:
    """One host's configuration file is a copy of another's."""
    with KvCluster(tmp_path, 3) as cluster, cluster.client() as kv:
        cluster.kill(3)
        own = zip(("peer", "client", "http"), cluster.ports[3], strict=True)
        listen = "".join([f'listen.{name} = "127.0.0.1:{port}"\n' for name, port in own])
        copy = cluster.configuration(1).replace("kv/1/data", "copy").replace("[kv]\n", f"[kv]\n{listen}")
        (tmp_path / "copy.toml").write_text(copy)
        format_store(tmp_path / "copy.toml", joins=True)
        process = ServerProcess(
            [sys.executable, "-m", "quorate", "serve", str(tmp_path / "copy.toml")], tmp_path / "log"
        )
        process.start()
        try:
            message = "another process also claims to be member 1: expected a unique node.id for each"
            wait_until(lambda: message in cluster.log(2), TIMEOUT_S, "member 2 logs the error")
            assert kv.put("k", b"") == 1
        finally:
            process.kill()


@pytest.mark.slow
def test_cluster_key_is_rotated_online(tmp_path: Path) -> None:
    """One member gets the new key too early. Both sides log the mismatch, and it is fixed without a restart."""
    new = "fedcba9876543210" * 4
    with KvCluster(tmp_path, 3) as cluster, cluster.client() as kv:
        cluster.kill(3)
        (tmp_path / "3.key").write_text(new)
        cluster.start(3)
        wait_until(
            lambda: "does not have this member's cluster key" in cluster.log(3), TIMEOUT_S, "member 3 logs the error"
        )
        wait_until(lambda: "it has a different cluster key" in cluster.log(1), TIMEOUT_S, "member 1 logs the error")
        assert kv.put("k", b"") == 1
        assert cluster.status(3) is not None
        for sid in (1, 2):
            (tmp_path / f"{sid}.key").write_text(f"{KEY}\n{new}\n")
        (tmp_path / "3.key").write_text(f"{new}\n{KEY}\n")
        cluster.steady()
        for sid in (1, 2):
            (tmp_path / f"{sid}.key").write_text(f"{new}\n{KEY}\n")
        for sid in (1, 2):
            (tmp_path / f"{sid}.key").write_text(new)
            cluster.kill(sid)
            cluster.start(sid)
            cluster.steady()
        assert kv.put("k", b"") == 2
        # The error is not logged on every connection attempt.
        assert cluster.log(3).count("does not have this member's cluster key") <= 2
        assert KEY not in cluster.log(1) + cluster.log(3)


@pytest.mark.slow
def test_data_and_key_files_are_private_to_owner(tmp_path: Path) -> None:
    with KvCluster(tmp_path, 1):
        data = tmp_path / "kv" / "1" / "data"
        for path in (data, *data.rglob("*")):
            # The server may rename a temporary file after the listing. The second loop checks it under its new name.
            with suppress(FileNotFoundError):
                assert not path.stat().st_mode & 0o077, path
    for path in (data, *data.rglob("*")):
        assert not path.stat().st_mode & 0o077, path
    (tmp_path / "1.key").chmod(0o644)
    command = [sys.executable, "-m", "quorate", "serve", str(tmp_path / "1.toml")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.returncode == 2
    assert "users other than its owner may read or change the cluster's key (mode 644): chmod 600" in done.stderr
    (tmp_path / "1.key").unlink()
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.returncode == 2
    assert "1.key is missing: create the cluster's key with `quorate member key" in done.stderr


# ---- forked processes


@pytest.mark.slow
def test_forked_child_can_use_parent_client(kv: Client) -> None:
    kv.put("k", b"parent")
    item = kv.get("k")
    assert item is not None
    lease = kv.lease(10)
    kv.put("held", b"parent", lease=lease)
    changes = (event.item and event.item.value for event in kv.watch("k", after=item.modified - 1))
    assert next(changes) == b"parent"

    def work() -> None:
        # Both processes number their writes from the same start, so the child must use a new session.
        for number in range(3):
            kv.put("k", b"child %d" % number)
        item = kv.get("k")
        assert item is not None
        assert item.value == b"child 2"
        with pytest.raises(RequestRejectedError, match="belongs to the process that this one was forked from"):
            next(changes)
        with lease:
            """The lease belongs to the parent and must not be revoked here."""
        with kv.lease(10) as own:
            kv.put("own", b"child", lease=own)
        kv.close()

    in_a_child(work)
    assert [next(changes) for _ in range(3)] == [b"child 0", b"child 1", b"child 2"]
    assert kv.put("k", b"parent again") == 5
    assert [item.key for item in kv.list()] == ["held", "k"]
    changes.close()
    lease.revoke()


@pytest.mark.slow
def test_async_client_created_before_fork_works_in_both_processes(cluster: KvService) -> None:
    shared = AsyncClient(cluster.addresses)

    async def use(value: bytes) -> None:
        await shared.put("shared", value)
        item = await shared.get("shared")
        assert item is not None
        assert item.value == value

    async def parent() -> None:
        await use(b"parent")
        in_a_child(lambda: asyncio.run(use(b"child")))
        await use(b"parent again")
        await shared.close()

    asyncio.run(parent())
