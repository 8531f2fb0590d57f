"""The writer of the Faults view, with real faults: it counts each real loss, and no other."""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
from redis import Redis, RedisError
from tests.support.browser import CHROMIUM, Page
from tests.support.clusters import running_cluster, store_client, zookeeper_spec
from tests.support.console import Ui, get, page_of, shown
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.console.query import url
from quorate.testing import Cluster, Member, Sentinel, SentinelService, Service


class WriterCard:
    """The writer of one service, as the page shows it."""

    def __init__(self, ui: Ui, service: str) -> None:
        self.page, self._service = page_of(ui.printed, url("faults", service=service)), service
        self.html = ""

    def post(self, **fields: str) -> int:
        return get(self.page, body=urlencode({"writer": self._service, **fields}).encode()).status

    def __getitem__(self, count: str) -> float:
        found = re.search(rf"<dt>{count}</dt><dd[^>]*>([\d,.]+)", self.html)
        assert found is not None, self.html
        return float(found[1].replace(",", ""))

    @property
    def verified(self) -> float:
        return self["Acknowledged"] - self["Not read back yet"]

    def member(self, service: Service) -> Member:
        """Return the member that acknowledged the last write."""
        return next(member for member in service if f"<b>{member.name}</b>" in self.html)

    def until(self, condition: Callable[[], object], what: str) -> None:
        def holds() -> bool:
            self.html = shown(self.page).partition('id="writer"')[2].partition("</section>")[0]
            return bool(condition())

        wait_until(holds, TIMEOUT_S, what)

    def progress(self, *, safe: bool) -> None:
        """Wait until a write that begins after this call is read back. If ``safe``, nothing is lost meanwhile."""
        self.until(lambda: True, "the page")
        before = self["Acknowledged"]
        self.until(lambda: (safe and self["Lost"]) or self.verified > before + 1, "a read-back of new writes")
        assert not (safe and self["Lost"])

    def stop(self) -> None:
        assert self.post(stop="1") == 303
        self.until(lambda: ">stopped<" in self.html, "the end of the writer")
        assert self["Not read back yet"] == 0


@contextmanager
def writing(cluster: Cluster, service: str, mode: str = "") -> Iterator[WriterCard]:
    with Ui("--data-dir", cluster.data_dir, "--faults") as ui:
        card = WriterCard(ui, service)
        assert card.post(mode=mode) == 303
        card.progress(safe=False)
        yield card


@pytest.fixture(scope="module")
def brokers() -> Iterator[Cluster]:
    with running_cluster(kafka=3) as cluster:
        yield cluster


@pytest.mark.parametrize("mode", ["acks=all", pytest.param("acks=1", marks=pytest.mark.soak)])
def test_a_partitioned_kafka_leader(brokers: Cluster, mode: str) -> None:
    kafka, safe = brokers.kafka, mode == "acks=all"
    with writing(brokers, "kafka", mode) as card:
        # On a stalled machine, the leader may change just before the cut. That round loses nothing.
        for _ in range(5):
            kafka.cut(leader := card.member(kafka))
            card.progress(safe=safe)
            kafka.heal()
            if safe or card["Lost"]:
                break
        card.until(lambda: card["Failed or unknown"], "a write that the former leader rejects")
        elected = re.compile(r">leader of quorate-writer-[\w-]+-0\b[^<]*</td>")
        wait_until(lambda: bool(elected.search(shown(card.page))), TIMEOUT_S, "the new leader in the timeline")
        card.progress(safe=safe)
        card.stop()
        assert (card["Lost"] == 0) == safe
        assert card["Lost"] < card["Acknowledged"]
        assert f"{leader.name} was partitioned from the others" in card.html
        assert ("No loss has been found" if safe else f"{leader.name} truncates its log") in card.html


def test_a_deleted_topic_is_a_loss() -> None:
    with running_cluster(kafka=1) as cluster, writing(cluster, "kafka", "acks=all") as card:
        stored = card.verified
        cluster.reset()
        card.until(lambda: card["Lost"] >= stored, "the loss")
        assert "No recorded fault" in card.html
        card.progress(safe=False)
        card.stop()


def has_failed_over(sentinels: SentinelService, old: Member) -> bool:
    """Return whether another server is the master. If not, request a failover, which may be refused or in progress."""
    with Redis(*sentinels.hosts[0]) as sentinel, suppress(RedisError):
        run: Callable[..., Any] = sentinel.execute_command
        if int(run("SENTINEL", "GET-MASTER-ADDR-BY-NAME", sentinels.master_name)[1]) != old.ports["server"]:
            return True
        run("SENTINEL", "FAILOVER", sentinels.master_name)
    return False


@pytest.mark.parametrize("mode", [pytest.param("WAIT", marks=pytest.mark.soak), "plain writes"])
def test_a_redis_master_dies_with_writes_that_were_read_back(mode: str) -> None:
    safe = mode == "WAIT"
    # A failover by a stall of this machine could lose even a confirmed write, so the test requests the failover.
    with running_cluster(sentinel=Sentinel(1, redis_nodes=3, config={"down-after-milliseconds": 600_000})) as cluster:
        sentinels = cluster.sentinel
        master, replicas = sentinels.master, sentinels.replicas
        with writing(cluster, "redis", mode) as card:
            for replica in replicas:
                replica.pause()
            with Redis(port=master.ports["server"]) as client:
                client.client_kill_filter(_type="slave")
                if safe:
                    failed = card["Failed or unknown"]
                    card.until(lambda: card["Failed or unknown"] > failed, "a write that is not confirmed")
                else:
                    card.progress(safe=True)
            master.kill()
            for replica in replicas:
                # Member.resume would wait for a link to the master.
                assert get(card.page, body=f"fault=resume&member={replica.name}".encode()).status == 303
            wait_until(lambda: has_failed_over(sentinels, master), TIMEOUT_S, "the failover")
            card.until(lambda: card.member(sentinels.redis) != master, "a write to the new master")
            card.progress(safe=safe)
            card.stop()
            assert (card["Lost"] == 0) == safe
            assert card["Unavailable"] > 0
            assert (f"The sentinels promoted {card.member(sentinels.redis).name}," in card.html) != safe


def test_the_store_and_the_writers_data() -> None:
    abandoned, recent = (f"quorate-writer-{int(time.time()) - age}-0123abcd/1" for age in (7200, 0))
    with running_cluster(kv=3) as cluster, store_client(cluster.kv) as client:
        for key in (abandoned, recent, "quorate-writer-of-a-user"):
            client.put(key, b"")
        with writing(cluster, "kv") as card:
            assert card.post() == card.post(writer="kafka") == card.post(mode="acks=1") == 400
            with cluster.kv.faults.error("list", "REFUSED", times=0):
                card.until(lambda: re.search("read-back failed: [^<]*injected", card.html), "a refused read-back")
                assert card["Lost"] == 0
            with cluster.kv.faults.error("write", "REFUSED", times=0):
                card.until(lambda: re.search("write failed: [^<]*injected", card.html), "a refused write")
                assert ">unavailable<" in card.html
            cluster.kv.leader.kill()
            card.progress(safe=True)
            card.stop()
            assert card["Lost"] == 0
        assert [item.key for item in client.list()] == [recent, "quorate-writer-of-a-user"]


@pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")
def test_live_counts_in_a_browser(tmp_path: Path) -> None:
    count = "Number([...document.querySelectorAll('#writer dd')][%d]?.innerText)"
    acknowledged, lost, unverified = (count % at for at in range(3))
    with (
        running_cluster(zookeeper=zookeeper_spec(3)) as cluster,
        Ui("--data-dir", cluster.data_dir, "--faults") as ui,
        Page(page_of(ui.printed, url("faults")), tmp_path, 360) as page,
    ):
        page.follow("#writer [name=mode]")
        page.until(f"{acknowledged} > {unverified}")
        page.follow(f"form[aria-label='{cluster.zookeeper.leader.name}'] [value=kill]")
        page.until(f"{acknowledged} - {unverified} > {page.run(acknowledged)} + 1")
        assert page.run("document.querySelector('.lanes > span:last-of-type').innerText") == "writer"
        assert page.run("document.documentElement.scrollWidth <= innerWidth")
        page.follow("#writer [name=stop]")
        page.until("document.querySelector('#writer [name=mode]') !== null")
        assert page.run(f"[{lost}, {unverified}]") == [0, 0]
        assert re.search(r"zookeeper/\d was killed at", page.run("byId('writer').innerText"))
        assert page.run("document.querySelector('.tabs a').innerText") == "zookeeper Zab"
        wait_until(
            lambda: "quorate-writer" not in shown(page_of(ui.printed, url("zookeeper"))), TIMEOUT_S, "the deletion"
        )
        assert not page.errors
