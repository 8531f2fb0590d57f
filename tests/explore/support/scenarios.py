"""Writes and runs scenarios for ``scenario_app``."""

import json
import os
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Collection, Sequence
from functools import cache
from pathlib import Path

from tests.support.processes import PACKAGES, ROOT

from quorate.explore.application.workload import Point, Schedule, Step
from quorate.explore.common.footprints import Footprint
from quorate.explore.network.namespaces import Namespaces
from quorate.explore.run.experiment import Experiment, ExperimentKind

EXPLORE = (sys.executable, "-m", "quorate", "explore")
QUICK = "quiet = 0.2\nlater = false\n"
SERIAL = QUICK + "races = false\n"


@cache
def has_namespaces() -> bool:
    with tempfile.TemporaryDirectory() as folder:
        try:
            Namespaces(Path(folder)).close()
        except OSError:
            return False
    return True


def environment(**variables: str) -> dict[str, str]:
    return {
        **os.environ,
        "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
        "PYTHONPATH": PACKAGES,
        "APP": str(ROOT / "tests/explore/support/scenario_app.py"),
        "no_proxy": "127.0.0.1",
        **variables,
    }


def write(folder: Path, app: str, action: str, keys: str = SERIAL) -> Path:
    """Write a scenario with one app and one action. In it, @ stands for the command that runs ``scenario_app``."""
    text = f"services = ['redis']\n{keys}\n[apps]\nweb = '{app}'\n[actions]\ngo = '{action}'\n"
    path = folder / "explore.toml"
    path.write_text(text.replace("@", 'python -IS "$APP"'))
    return path


def server(folder: Path, handler: str, keys: str = SERIAL) -> Path:
    return write(folder, f"LISTEN=$PORT @ serve {handler}", "@ ask", keys)


def http_server(folder: Path, handler: str, keys: str = QUICK) -> Path:
    """Write a scenario whose server handles one request at a time."""
    return write(folder, f"@ serve_http {handler} $PORT", "@ post", keys)


def worker(folder: Path, handler: str, keys: str = SERIAL) -> Path:
    return write(folder, f"@ work {handler}", "@ call LPUSH jobs a", keys)


def replay(kind: ExperimentKind, request: str, *, competitor: str = "", schedule: Schedule = ("go",)) -> str:
    """Return the option that runs only one experiment, at a request such as ``redis SET count``."""
    service, operation, *resources = request.split()
    step = Step(Point("web", service, operation, " ".join(resources)), 1, Footprint())
    return f"--replay={Experiment(schedule, kind, step, competitor).id}"


def explore(
    scenario: Path | str, status: int | Collection[int], *options: str, system: Sequence[str] = (), **variables: str
) -> str:
    """Return the output of a search that must exit with ``status``. ``system`` is a prefix from ``systems``."""
    command = [*system, *EXPLORE, str(scenario), *options]
    done = subprocess.run(
        command, env=environment(**variables), stdin=subprocess.DEVNULL, capture_output=True, text=True
    )
    output = done.stderr + done.stdout
    assert done.returncode in ([status] if isinstance(status, int) else status), output
    assert "Traceback" not in done.stderr, output
    return output


def with_traffic(folder: Path, keys: str = "traffic = '@ test'", apps: str = "") -> Path:
    """Write a scenario for ``traffic_app``, for whose command @ stands."""
    text = f"services = ['redis']\n{QUICK}{keys}\n[apps]\nweb = '@ serve $PORT'\n{apps}\n"
    path = folder / "explore.toml"
    path.write_text(text.replace("@", f'python -I "{ROOT}/tests/explore/support/traffic_app.py"'))
    return path


EXPECTED_FINDINGS = tomllib.loads(Path(__file__).with_name("expected_findings.toml").read_text())


def findings_of(scenario: Path, *options: str, **variables: str) -> list[str]:
    """Search a program with bugs, and return its findings in the form of ``EXPECTED_FINDINGS``."""
    with tempfile.TemporaryDirectory() as folder:
        report = Path(folder, "report.json")
        print(explore(scenario, 1, f"--json={report}", *options, **variables))  # noqa: T201
        findings = json.loads(report.read_text())["findings"]
    rows = []
    for finding in findings:
        location = finding["location"] or {"path": "", "line": 0}
        rows.append(f"{finding['anomaly']}, rank {finding['rank']}, {Path(location['path']).name}:{location['line']}")
    return sorted(rows)


def doubts_of(scenario: Path, *options: str, **variables: str) -> list[str]:
    """Search a correct program completely, and return the lines that would accept its doubts."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "report.json")
        output = explore(scenario, (0, 3), f"--json={path}", *options, **variables)
        report = json.loads(path.read_text())
    print(output)  # noqa: T201
    assert report["complete"], output
    return sorted(line for doubt in report["doubts"] for line in doubt["accept"])
