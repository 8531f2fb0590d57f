"""The Paxos host over TCP and files: elections, replication, restarts, snapshot transfer and membership changes."""

import asyncio
from collections.abc import Coroutine
from pathlib import Path

import pytest
from tests.servers.integration.consensus.hosts import Hosts

from quorate.common.disk import Disk
from quorate.errors import QuorateError, StorageError
from quorate.servers.consensus.paxos import snapshot_transfer, snapshots, wire
from quorate.servers.consensus.paxos.group import Limits
from quorate.servers.consensus.paxos.snapshot_transfer import Chunk


def run(work: Coroutine[None, None, None]) -> None:
    asyncio.run(work)


def test_three_members_elect_a_leader_and_replicate_over_restarts(tmp_path: Path) -> None:
    async def work() -> None:
        hosts = Hosts(tmp_path, 3)
        try:
            for sid in (1, 2, 3):
                hosts.start(sid)
            await hosts.propose("a", "b")
            await hosts.until(lambda: all(hosts.service(sid).values == ["a", "b"] for sid in (1, 2, 3)))
            for sid in (1, 2, 3):
                hosts.stop(sid)
            for sid in (1, 2):
                hosts.start(sid)
            await hosts.propose("c")
            await hosts.until(lambda: all(hosts.service(sid).values == ["a", "b", "c"] for sid in (1, 2)))
            hosts.start(3)
            await hosts.until(lambda: hosts.service(3).values == ["a", "b", "c"])
        finally:
            hosts.close()

    run(work())


def test_reads_succeed_on_all_members_after_leader_failure(tmp_path: Path) -> None:
    async def work() -> None:
        hosts = Hosts(tmp_path, 3)
        try:
            for sid in (1, 2, 3):
                hosts.start(sid)
            await hosts.propose("a")
            hosts.stop(hosts.leading())
            await hosts.propose("b")
            for sid, host in hosts.hosts.items():
                service = hosts.service(sid)
                while service.reads.get("now") != "ready":
                    service.reads.clear()
                    host.group.read("now")
                    # lambda default
                    await hosts.until(lambda service=service: "now" in service.reads)  # type: ignore[misc]
                assert service.values == ["a", "b"]
                host.group.read("lately", staleness=60 * 10**9)
                assert service.reads["lately"] == "ready", "a stale read does not contact the leader"
        finally:
            hosts.close()

    run(work())


def test_lagging_member_catches_up_by_snapshot(tmp_path: Path) -> None:
    async def work() -> None:
        hosts = Hosts(tmp_path, 3, limits=Limits(snapshot_entries=50, kept_entries=10))
        try:
            for sid in (1, 2, 3):
                hosts.start(sid)
            await hosts.propose("first")
            away = next(sid for sid in (1, 2, 3) if sid != hosts.leading())
            hosts.stop(away)
            values = [f"{number:04d}" + "x" * 500 for number in range(600)]
            for at in range(0, 600, 20):
                await hosts.propose(*values[at : at + 20])
            leader = await hosts.leader()
            # The entries that the member lacks are only in the leader's snapshot.
            await hosts.until(lambda: leader.group.peer.acceptor.log.base > 1)
            hosts.start(away)
            await hosts.until(lambda: hosts.service(away).values == ["first", *values])
            await hosts.propose("last")
            await hosts.until(lambda: hosts.service(away).values[-1] == "last")
            await hosts.until(lambda: leader.journal.segments <= 3)
            for sid in (1, 2, 3):
                hosts.stop(sid)
            for sid in (1, 2, 3):
                hosts.start(sid)
            await hosts.propose("again")
            await hosts.until(
                lambda: all(hosts.service(sid).values == ["first", *values, "last", "again"] for sid in (1, 2, 3))
            )
        finally:
            hosts.close()

    run(work())


@pytest.mark.slow
@pytest.mark.patches
def test_snapshot_is_retained_during_transfer(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A member that restarted the transfer for each newer snapshot would never finish."""

    async def work() -> None:
        hosts = Hosts(tmp_path, 3, limits=Limits(snapshot_entries=50, kept_entries=10, chunk_bytes=500))
        try:
            for sid in (1, 2, 3):
                hosts.start(sid)
            await hosts.propose("first")
            away = next(sid for sid in (1, 2, 3) if sid != hosts.leading())
            hosts.stop(away)
            for at in range(0, 300, 20):
                await hosts.propose(*[f"{number:04d}" + "x" * 50 for number in range(at, at + 20)])
            leader = await hosts.keep_leader()
            group = leader.group
            serve = snapshot_transfer.serve
            requested_indices: set[int] = set()
            withheld: list[list[bytes] | StorageError] = []

            def serving(disk: Disk, body: bytes, size: int, base: int, done: Chunk) -> tuple[int, int]:
                """Withhold the third chunk until newer snapshots exist."""
                index, offset = snapshot_transfer.REQUEST.unpack(body)
                if requested_indices or offset >= 2 * size:  # A slow member repeats its earlier requests.
                    requested_indices.add(index)
                withhold = requested_indices and len(made) <= 3
                return serve(disk, body, size, base, withheld.append if withhold else done)

            made: set[int] = set()
            monkeypatch.setattr(snapshot_transfer, "serve", serving)
            monkeypatch.setattr(snapshot_transfer, "_HOLD_TIMEOUTS", 1000)  # A stall must not end the hold.
            # A snapshot that is being written could still remove the one that is requested first.
            await hosts.until(lambda: group._writer is None)
            hosts.start(away)
            await hosts.until(lambda: bool(withheld))
            more = 0
            while len(made) <= 3:
                more += 20
                await hosts.propose(*[f"more {number}" for number in range(more - 20, more)])
                made.update(snapshots.indices(leader.snapshot_disk))
            assert isinstance(withheld[0], list)
            leader.send_item(away, wire.SNAPSHOT_CHUNK, withheld[0])
            await hosts.until(lambda: len(hosts.service(away).values) > 300)
            await hosts.propose("last")
            await hosts.until(lambda: hosts.service(away).values[-1] == "last")
            assert hosts.service(away).values == hosts.service(leader.settings.sid).values
            assert len(requested_indices) == 1, "the transfer restarted with a newer snapshot"
            # The hold expires after the last request.
            monkeypatch.undo()
            await hosts.until(lambda: group.peer.acceptor.log.base >= max(made) - 10)
            for number in range(60):
                await hosts.propose(f"later {number}")
            await hosts.until(lambda: len(snapshots.indices(leader.snapshot_disk)) == 1)
        finally:
            hosts.close()

    with caplog.at_level("INFO", "quorate"):
        run(work())
    assert len([record for record in caplog.records if "fetching a snapshot" in record.getMessage()]) == 1


def test_members_are_added_replaced_and_removed(tmp_path: Path) -> None:
    async def work() -> None:
        hosts = Hosts(tmp_path, 3, limits=Limits(snapshot_entries=50, kept_entries=10))
        try:
            for sid in (1, 2, 3):
                hosts.start(sid)
            for number in range(10):
                await hosts.propose(*[f"{number}-{other}" for other in range(20)])
            hosts.stop(next(sid for sid in (1, 2, 3) if sid != hosts.leading()))
            gone = next(sid for sid in (1, 2, 3) if sid not in hosts.hosts)
            hosts.start(4)
            assert await hosts.change(4, True) is None
            assert await hosts.change(gone, False) is None
            await hosts.propose("with four")
            await hosts.until(lambda: hosts.service(4).values[-1] == "with four")
            leader = (await hosts.leader()).settings.sid
            assert await hosts.change(leader, False) is None
            await hosts.until(lambda: hosts.leading() not in (0, leader))
            hosts.stop(leader)
            await hosts.propose("without it")
            for sid in list(hosts.hosts):
                hosts.stop(sid)
            rest = [sid for sid in (1, 2, 3, 4) if sid not in (gone, leader)]
            for sid in rest:
                hosts.start(sid)
            await hosts.propose("after a restart")
            await hosts.until(
                lambda: all(hosts.service(sid).values[-2:] == ["without it", "after a restart"] for sid in rest)
            )
            assert [member.sid for member in hosts.hosts[rest[0]].group.peer.members] == rest
        finally:
            hosts.close()

    run(work())


@pytest.mark.patches
def test_leadership_transfer(tmp_path: Path) -> None:
    async def work() -> None:
        hosts = Hosts(tmp_path, 3)
        try:
            for sid in (1, 2, 3):
                hosts.start(sid)
            await hosts.propose("a")
            leader = await hosts.keep_leader()
            target = next(sid for sid in (1, 2, 3) if sid != leader.settings.sid)
            results: list[QuorateError | None] = []
            leader.hand_over(target, results.append)
            await hosts.until(lambda: hosts.leading() == target and bool(results))
            assert results == [None]
            await hosts.propose("b")
        finally:
            hosts.close()

    run(work())
