"""The tools of ``make coverage`` find deletions and options, and record them in a process that is killed."""

import sys
from pathlib import Path

import pytest
from tests.support.ensembles import OURS, Ensemble
from tests.support.limits import TIMEOUT_S
from tests.support.measurement import options, report
from tests.support.measurement.deletions import deletions
from tests.support.processes import wait_until

pytestmark = pytest.mark.slow

SOURCE = """
import os
from shutil import rmtree as clear
from quorate.common import disk
from quorate.servers.consensus.zab.replica import Truncate

def clean(paths, volume, names):
    names.discard("a set's method")
    "text".replace("e", "a")
    Truncate(5)
    volume.discard("path", print)
    os.unlink(paths[0]), os.unlink(paths[0])
    clear("folder")
    return [disk.Remove(path) for path in paths]
"""


def test_destructive_calls_are_found_by_their_imports(tmp_path: Path) -> None:
    (tmp_path / "module.py").write_text(SOURCE)
    assert [found.name.removeprefix("clean: ") for found in deletions(tmp_path / "module.py")] == [
        "volume.discard('path', print)",
        "os.unlink(paths[0])",
        "os.unlink(paths[0]) #2",
        "clear('folder')",
        "disk.Remove(path)",
    ]


def test_options_are_found_in_the_documentation() -> None:
    found = options.documented()
    assert {"server.N", "ssl.clientAuth", "ssl.quorum.protocol"} <= found["zoo.cfg"]
    assert {"kv.members.peer", "tls.authority"} <= found["node.toml"]
    assert {"include", "tls-port", "sentinel monitor", "sentinel auth-pass"} <= found["sentinel.conf"]
    assert "retention.ms" in found["topic"]
    assert "remote.storage.enable" not in found["topic"]


def test_the_journal_survives_a_kill(tmp_path: Path) -> None:
    ensemble = Ensemble([OURS], tmp_path)
    [member] = ensemble.members
    program = f"""
from tests.support.measurement.recorder import Recorder
Recorder({str(tmp_path)!r}, "zookeeper")
from quorate.cli.main import main
main(["zookeeper", {str(member.config)!r}])
"""
    member.process.command = [sys.executable, "-c", program]
    with ensemble:
        wait_until(
            lambda: "servers/zookeeper/admin/four_letter_words.py" in report.Measurement([tmp_path]).lines,
            TIMEOUT_S,
            "lines are saved",
        )
        member.kill()
    measurement = report.Measurement([tmp_path])
    assert "tickTime" in measurement.options["zoo.cfg"]
    executed = {name for file, name in measurement.deletions if file == "servers/zookeeper/persistence/recovery.py"}
    assert any("Rename" in name for name in executed)
    assert not any("name}" in name for name in executed), "a comprehension over nothing has deleted nothing"
