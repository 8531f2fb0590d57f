"""The invariants of the random operator detect planted bugs with which a node guesses its cluster or its data."""

from pathlib import Path

import pytest
from tests.servers.mutation.bugs import Patch, patched
from tests.servers.simulation.operator.test_random_operator import replay

from quorate.cluster.inspection import client_path
from quorate.common.health import Health
from quorate.servers.consensus.paxos import health
from quorate.servers.kafka.log.files.log_files import LogFiles
from quorate.servers.kafka.log_dir_checks import Survey
from quorate.servers.zookeeper.server import history_guard

BUGS = {
    "an empty member is healthy": (
        [Patch(health, "Health", lambda *_: Health("")), Patch(client_path, "_PROBES", {})],
        ("store", "wipe 1; repair"),
        "the status is green, but member 1 lacks",
    ),
    "a missing log directory is used": (
        [Patch(Survey, "require_formatted", lambda _: None), Patch(LogFiles, "lost", False)],
        ("kafka-single", "unmount 1 second; start 1"),
        "do not exist",
    ),
    "a standalone server's history is not compared": (
        [Patch(history_guard, "fork_of", lambda *_: 0)],
        ("zookeeper-standalone", "edit; start 2; start 3; repair"),
        "the status stays red, and no message has a remedy",
    ),
}


@pytest.mark.parametrize("name", BUGS)
def test_planted_fault_is_detected(name: str, tmp_path: Path) -> None:
    patches, (cluster, sequence), symptom = BUGS[name]
    with patched(*patches), pytest.raises(AssertionError, match=symptom):
        replay(cluster, sequence, tmp_path)
