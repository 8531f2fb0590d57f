"""A search passes only if it has broken the assumptions that an application relies on, or says that it has not."""

from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Program, Simulation

from quorate.explore.explain.causes import Anomaly


@pytest.mark.parametrize("is_fixed", [False, True])
def test_the_check_of_a_repeated_request_fails(tmp_path: Path, *, is_fixed: bool) -> None:
    async def bonus(process: Process) -> None:
        try:
            is_paid = await process.get("bonuses")
        except ConnectionError:
            if is_fixed:
                raise
            is_paid = None
        if not is_paid:
            await process.increment("bonuses")

    result = Simulation({"web": Program({"bonus": bonus})}, "races = false").search(tmp_path)
    assert [found.outcome.cause.anomaly for found in result.findings] == [Anomaly.FAILED_READ] * (not is_fixed)
    assert result.is_complete


@pytest.mark.parametrize(("pattern", "gaps"), [("POST /order", 0), ("POST /orders", 1)])
def test_an_unordered_route_that_is_never_sent_is_a_gap(tmp_path: Path, pattern: str, gaps: int) -> None:
    web = {"web": Program({"order": programs.enqueue})}
    result = Simulation(web, f"unordered = ['{pattern}']", is_recorded=True).search(tmp_path)
    assert [pattern in gap for gap in result.gaps] == [True] * gaps


def test_a_replica_that_is_never_read_is_a_limit(tmp_path: Path) -> None:
    result = Simulation({"web": Program({"order": programs.enqueue})}, "replicas = ['copy']").search(tmp_path)
    assert any(limit.startswith("A lag of copy") for limit in result.limits)


@pytest.mark.parametrize("is_recorded", [False, True])
def test_a_webhook_comes_again_after_an_ordinary_request(tmp_path: Path, *, is_recorded: bool) -> None:
    async def webhook(process: Process) -> None:
        await process.set(status="paid")

    async def ship(process: Process) -> None:
        await process.set(status="shipped")

    web = {"web": Program({"webhook": webhook, "ship": ship})}
    name = "POST /webhook" if is_recorded else "webhook"
    result = Simulation(web, f"races = false\nunordered = ['{name}']", is_recorded).search(tmp_path)
    assert [found.outcome.cause.anomaly for found in result.findings] == [Anomaly.REORDERED_REQUESTS]
