"""Two groups of strict sentinels that monitor the same real servers."""

from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.redis import MASTER_NAME, REDIS_8, STRICT, Fleet, SentinelNode, why_no

pytestmark = pytest.mark.skipif(bool(why_no(REDIS_8)), reason=why_no(REDIS_8))


def test_second_name_does_not_take_a_restarted_server(tmp_path: Path) -> None:
    fleet = Fleet(tmp_path, [STRICT], 1, REDIS_8, down_after_ms=5000)
    (_, replica), (owner,) = fleet.servers, fleet.sentinels
    lines = [line for line in owner.config.read_text().splitlines() if line.startswith("sentinel ")]
    rival = SentinelNode(tmp_path / "rival", STRICT, [line.replace(MASTER_NAME, "second") for line in lines])

    def epoch() -> str:
        with replica.client() as connection:
            return "".join(connection.config_get("cluster-announce-hostname").values())

    with fleet:
        master = fleet.ready()
        try:
            rival.start()
            wait_until(lambda: rival.log().count("have managed it") == 2, TIMEOUT_S, "the rival sees both claims")
            owner.pause()
            replica.kill()
            replica.start()
            wait_until(lambda: bool(epoch()) or "left to" in rival.log(), TIMEOUT_S, "the rival meets the replica")
            assert not epoch()
            owner.resume()
            wait_until(lambda: replica.follows(master.address), TIMEOUT_S, "the replica joins again")
        finally:
            rival.kill()
