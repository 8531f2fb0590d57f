"""A pytest plugin that lists the Kafka settings whose effect is tested, and on which topologies.

A test in any tier declares the settings that it shows, by their broker, topic or group names:

    @pytest.mark.setting("num.partitions")
    def test_default_partition_count(controllers: int, tmp_path: Path) -> None:
        with Cluster(OURS, tmp_path, settings={"num.partitions": "3"}, controllers=controllers) as cluster: ...

The fixture ``controllers`` runs it on combined nodes and with a separate controller. It has module scope, so a shared
cluster can depend on it. A test without that fixture counts for combined nodes, unless its marker has
``controllers=1``. Markers may be stacked, and also work in ``pytest.param``.

Each setting needs a test on both topologies. One of them may be left to ``make soak``: see ``topologies``.

``python -m tests.servers.compat.kafka.settings.inventory`` prints the supported settings that lack a test.
"""

import subprocess
import sys
from collections import defaultdict

import pytest
from scripts.kafka_settings import supported
from tests.servers.compat.kafka.settings.topologies import TOPOLOGIES
from tests.support.processes import ROOT

_IN_CI = "CI"
_PREFIX = "tested setting:"


def pytest_collection_finish(session: pytest.Session) -> None:
    for item in session.items:
        parameters = item.callspec.params if hasattr(item, "callspec") else {}
        for marker in item.iter_markers("setting"):
            separate = bool(marker.kwargs.get("controllers", parameters.get("controllers")))
            for name in marker.args:
                sys.stdout.write(f"{_PREFIX} {name} {TOPOLOGIES[separate]}\n")
                if not item.get_closest_marker("soak"):
                    sys.stdout.write(f"{_PREFIX} {name} {_IN_CI}\n")


def tested() -> dict[str, set[str]]:
    """Return the topologies on which each setting is tested, and "CI" if CI runs one of its tests."""
    files = [path for path in sorted((ROOT / "tests").rglob("test_*.py")) if "mark.setting" in path.read_text()]
    plugin = "tests.servers.compat.kafka.settings.inventory"
    command = [sys.executable, "-m", "pytest", "--collect-only", "-qq", "-m", "", "-p", plugin, *map(str, files)]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    found = defaultdict[str, set[str]](set)
    for line in result.stdout.splitlines():
        if line.startswith(_PREFIX):
            name, topology = line.removeprefix(_PREFIX).split()
            found[name].add(topology)
    return dict(found)


def untested() -> list[str]:
    """Return a line for each supported setting and topology that lacks a test, and each setting that CI omits."""
    found = tested()
    pairs = [(name, topology) for name in sorted(supported()) for topology in (*TOPOLOGIES, _IN_CI)]
    return [f"{name} ({topology})" for name, topology in pairs if topology not in found.get(name, ())]


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for line in untested())
