"""A caller whose retries are refused tries again after the claim on its idempotency key has expired."""

from pathlib import Path

import pytest
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Program, RejectionError, Simulation

from quorate.explore.explain.causes import Anomaly


@pytest.mark.parametrize("claim", [30, 3600])
@pytest.mark.parametrize("is_idempotent", [False, True])
def test_a_retry_comes_after_the_claim_has_expired(claim: float, is_idempotent: bool, tmp_path: Path) -> None:
    async def charge(process: Process) -> None:
        key = await process.get("key")
        if key == "done":
            return
        if key and float(key) > process.time():
            raise RejectionError
        await process.set(key=process.time() + claim)
        await (process.set(charges=1) if is_idempotent else process.increment("charges"))
        await process.set(key="done")

    result = Simulation({"web": Program({"charge": charge})}, "retry = true\nraces = false").search(tmp_path)
    assert result.is_complete
    found = [(finding.outcome.cause.anomaly, finding.outcome.symptom) for finding in result.findings]
    assert found == ([] if is_idempotent else [(Anomaly.DUPLICATE_WRITE, "changed charges.value")])
