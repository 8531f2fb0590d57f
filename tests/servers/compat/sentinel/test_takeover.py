"""A rolling replacement of redis-sentinel by Quorate on the same files, and back, as sentinel.md describes it."""

from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, Fleet, SentinelNode, why_no

QUORUM_OK = "OK 3 usable Sentinels. Quorum and failover authorization can be reached"


def usable(sentinel: SentinelNode) -> None:
    wait_until(
        lambda: sentinel.try_execute("SENTINEL", "CKQUORUM", MASTER_NAME) == QUORUM_OK,
        TIMEOUT_S,
        f"{sentinel.folder.name} finds three usable sentinels",
    )


def test_rolling_migration_and_rollback(tmp_path: Path) -> None:
    if reason := why_no(REDIS):
        pytest.skip(reason)
    with Fleet(tmp_path, [REDIS] * 3, down_after_ms=2000) as fleet:
        fleet.ready()
        ids = [sentinel.execute("SENTINEL", "MYID") for sentinel in fleet.sentinels]
        epoch = 0
        for kind in (OURS, REDIS):
            for sentinel in fleet.sentinels:
                for each in fleet.sentinels:
                    usable(each)
                sentinel.restart_as(kind)
                # The state comes from the file, so no rediscovery is needed.
                assert len(sentinel.sentinels()) == 2
                assert len(sentinel.replicas()) == 2
            master = fleet.ready()
            assert [sentinel.execute("SENTINEL", "MYID") for sentinel in fleet.sentinels] == ids
            master.kill()
            new = fleet.switched(master)
            master.start()
            master.execute("REPLICAOF", *new.address)
            fleet.ready()
            wait_until(
                lambda: len({sentinel.master()["config-epoch"] for sentinel in fleet.sentinels}) == 1,
                TIMEOUT_S,
                "all sentinels are in one epoch",
            )
            assert int(fleet.sentinels[0].master()["config-epoch"]) > epoch
            epoch = int(fleet.sentinels[0].master()["config-epoch"])
