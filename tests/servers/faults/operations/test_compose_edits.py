"""Known edits of a compose file with kept data. ``test_deployments`` has the random sequences."""

import sys
from pathlib import Path

import pytest
from tests.support.random_operator.compose_folder import ComposeFolder
from tests.support.random_operator.compose_stacks import STACKS
from tests.support.random_operator.model import parse
from tests.support.random_operator.system import System

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses")]

LONG = [
    ("kafka", 3, "wipe 1; rename 2; lose 3; remove 1", "remove 1"),
    ("kraft", 3, "rename 1; wipe 2; renumber 3; wipe_others 1", "renumber 3"),
    ("zookeeper", 3, "wipe 3; rename 1; lose 2; wipe_others 1", "wipe_others 1"),
    ("consul", 3, "wipe 1; rename 2; lose 1; renumber 3; reverse; add 1", "add 1"),
    ("redis", 3, "wipe 1; rename 2; lose 2; add 1; remove 1; reverse", ""),
]


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("stack", "size", "sequence", "refused"),
    [
        ("kafka", 1, "add 2; rename 1", "add 2"),
        ("consul", 3, "wipe 1", ""),
        *(pytest.param(*row, marks=pytest.mark.soak) for row in LONG),
    ],
)
def test_an_edit_works_or_is_refused(stack: str, size: int, sequence: str, refused: str, tmp_path: Path) -> None:
    with ComposeFolder(tmp_path, System(), STACKS[stack], size) as folder:
        folder.replay(sequence)
    assert folder.undone == parse(refused)
