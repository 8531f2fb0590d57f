"""After a failed request or heartbeat, the application must work again without a restart."""

from contextlib import suppress
from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Code, Program, Simulation

from quorate.explore.explain.causes import Anomaly
from quorate.explore.explain.findings import Result, Verdict
from quorate.explore.reports import text

KEYS = "later = false\nraces = false\nignore = ['alive']"


def search(folder: Path, work: Code, keys: str = KEYS) -> Result:
    apps = {"web": Program({"order": programs.enqueue}), "worker": Program(background=work)}
    return Simulation(apps, keys).search(folder)


async def ship(process: Process) -> None:
    if await process.get("job") == "waiting":
        await process.set(job="done", parcel="shipped")


def test_a_thread_that_an_error_ends_is_a_finding_although_a_restart_repairs_the_data(tmp_path: Path) -> None:
    async def work(process: Process) -> None:
        with suppress(ConnectionError):
            while True:
                await ship(process)
                await process.sleep(0.5)

    (finding,) = search(tmp_path, work).findings
    assert finding.outcome.cause.anomaly is Anomaly.STALL
    assert {outcome.fault for outcome in finding.outcomes} == {"lost response", "refusal"}
    assert "restores the data, and repeats the action" in text.finding(finding)


@pytest.mark.parametrize(("keys", "backoff"), [(KEYS, 30), ("races = false", 30), ("races = false", 300)])
def test_a_worker_that_backs_off_after_an_error_passes(keys: str, backoff: int, tmp_path: Path) -> None:
    async def work(process: Process) -> None:
        while True:
            try:
                await ship(process)
            except ConnectionError:
                await process.sleep(backoff)
            await process.sleep(0.5)

    result = search(tmp_path, work, keys)
    assert result.is_complete
    assert not result.findings


def test_a_web_app_whose_circuit_breaker_opens_for_a_minute_passes(tmp_path: Path) -> None:
    closed_at: dict[object, float] = {}  # A restart replaces the key.

    async def order(process: Process) -> None:
        if process.time() < closed_at.get(process.wake, 0):
            raise ConnectionError
        try:
            await programs.enqueue(process)
        except ConnectionError:
            closed_at[process.wake] = process.time() + 60
            raise

    apps = {"web": Program({"order": order}), "worker": programs.polling(ship)}
    assert not Simulation(apps, KEYS).search(tmp_path).findings


@pytest.mark.parametrize("survives", [False, True])
def test_a_heartbeat_fails_too(survives: bool, tmp_path: Path) -> None:
    async def work(process: Process) -> None:
        while True:
            try:
                await process.set(alive=process.time())
            except ConnectionError:
                if not survives:
                    return
            with suppress(ConnectionError):
                await ship(process)
            await process.sleep(0.5)

    result = search(tmp_path, work)
    verdicts = [outcome.verdict for outcome in result.outcomes if outcome.point == "worker: redis SET alive"]
    assert verdicts == [Verdict.PASSED if survives else Verdict.WRONG] * 2
    assert [found.outcome.cause.anomaly for found in result.findings] == ([] if survives else [Anomaly.STALL])


def test_a_heartbeat_whose_app_does_no_work_is_listed_as_not_tested(tmp_path: Path) -> None:
    async def beat(process: Process) -> None:
        await process.set(alive=process.time())

    apps = {"web": Program({"count": programs.increment}), "worker": programs.polling(beat)}
    assert "A failure of the heartbeat at worker: redis SET alive." in Simulation(apps, KEYS).search(tmp_path).limits
