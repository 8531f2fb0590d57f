"""``quorate restore zookeeper`` in the directories of the old ensemble."""

from pathlib import Path

import pytest
from tests.integration.cli.test_backup import connected, quorate
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.zookeeper_trees import assert_equal_trees


@pytest.mark.parametrize(
    "kinds",
    [(OURS, OURS), *[pytest.param(kinds, marks=pytest.mark.compat) for kinds in ((OURS, THEIRS), (THEIRS, OURS))]],
    ids="-leads-".join,
)
def test_members_with_different_backups_adopt_the_newest(tmp_path: Path, kinds: tuple[str, str]) -> None:
    ensemble = Ensemble([OURS] * 2, tmp_path)
    with ensemble, connected(ensemble) as client:
        for member in reversed(ensemble.members):
            client.create(f"/before-{member.sid}")
            quorate("backup", "zookeeper", member.config, tmp_path / f"backup-{member.sid}")
    for member, kind in zip(ensemble.members, kinds, strict=True):
        member.wipe()
        ensemble.replace(member, kind)
        quorate("restore", "zookeeper", member.config, tmp_path / f"backup-{member.sid}")
    with ensemble, connected(ensemble) as client:
        assert_equal_trees(ensemble)
        assert client.exists("/before-1")
