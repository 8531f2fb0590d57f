"""``quorate restore zookeeper`` in the directories of the old ensemble."""

import re
from contextlib import closing
from pathlib import Path

import pytest
from tests.servers.faults.operations.matrix import CONFLICT
from tests.support.clock import time_option
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.zookeeper_trees import assert_equal_trees
from tests.tools.integration.cli.test_backup import connected, quorate


def with_different_backups(tmp_path: Path, kinds: tuple[str, str]) -> Ensemble:
    """Return two stopped members. The backup of the first one is newer."""
    ensemble = Ensemble([OURS] * 2, tmp_path)
    with ensemble, connected(ensemble) as client:
        for member in reversed(ensemble.members):
            client.create(f"/before-{member.sid}")
            quorate("backup", "zookeeper", member.config, tmp_path / f"backup-{member.sid}")
    when = time_option()
    for member, kind in zip(ensemble.members, kinds, strict=True):
        member.wipe()
        ensemble.replace(member, kind)
        quorate("restore", "zookeeper", member.config, tmp_path / f"backup-{member.sid}", when)
    return ensemble


def assert_serves_the_newest(ensemble: Ensemble) -> None:
    with ensemble, connected(ensemble) as client:
        assert_equal_trees(ensemble)
        assert client.exists("/before-1")


@pytest.mark.compat
@pytest.mark.parametrize("kinds", [(OURS, THEIRS), (THEIRS, OURS)], ids="-leads-".join)
def test_mixed_members_with_different_backups_adopt_the_newest(tmp_path: Path, kinds: tuple[str, str]) -> None:
    assert_serves_the_newest(with_different_backups(tmp_path, kinds))


@pytest.mark.slow
def test_members_with_different_backups_refuse_until_one_rejoins(tmp_path: Path) -> None:
    with closing(with_different_backups(tmp_path, (OURS, OURS))) as ensemble:
        for member in ensemble.members:
            member.start()
        wait_until(lambda: not all(member.process.alive for member in ensemble.members), TIMEOUT_S, "one refuses")
        assert any(re.search(CONFLICT, member.process.output()) for member in ensemble.members)
    quorate("rejoin", "zookeeper", ensemble.member(2).config)
    assert list(ensemble.member(2).folder.glob("set-aside-1/version-2/snapshot.*"))
    assert_serves_the_newest(ensemble)
