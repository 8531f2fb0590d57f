"""A running quorum of redis-sentinel is replaced by ours one by one, on its own files, and goes back the same way: as docs/sentinel.md tells people to do it."""

from pathlib import Path

import pytest
from tests.support.processes import wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, TIMEOUT_S, Fleet, SentinelNode, why_no

EVERYBODY_THERE = "OK 3 usable Sentinels. Quorum and failover authorization can be reached"


def usable(sentinel: SentinelNode) -> None:
    wait_until(
        lambda: sentinel.try_execute("SENTINEL", "CKQUORUM", MASTER_NAME) == EVERYBODY_THERE,
        TIMEOUT_S,
        f"{sentinel.folder.name} finds three usable sentinels",
    )


def test_there_and_back(tmp_path: Path) -> None:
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
                # at once, from the file: nobody has to be discovered again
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
