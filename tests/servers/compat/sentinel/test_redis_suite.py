"""The Sentinel tests of Redis 7.0.15, with Quorate in place of redis-sentinel.

The tests are written in Tcl and come with the Redis source, which scripts/deps/redis unpacks. They start five sentinels
and five servers on fixed ports, so they run in their own network namespace where possible. redis-sentinel passes all
152 assertions, and QUORATE_TEST_SENTINEL=redis runs it.

``python -m tests.servers.compat.sentinel.test_redis_suite KIND [UNIT…]`` prints the suite's output and keeps its logs.
With ``--source DIR``, it runs the suite in that source tree of Redis 8 or Valkey 9, without the tests in ``DIFFERENT``.
No stable package has these sources, so no test runs them. Debian's unstable and experimental archives have recent ones.
"""

import argparse
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

import pytest
from tests.support.processes import ROOT, why_no_namespaces
from tests.support.redis import OURS, REDIS, REDIS_8, VALKEY, sentinel_command, server_command, why_no

SUITE = ROOT / ".deps" / "redis" / "suite" / "tests"
KIND = os.environ.get("QUORATE_TEST_SENTINEL", OURS)
ASSERTIONS = 152
SHORT_UNITS = ("01-conf", "03-", "05-", "06-", "08-", "09-", "10-", "11-", "13-")
"""The units that take seconds. The others repeatedly wait for down times."""
SHORT_ASSERTIONS = 95
SECONDS = 600.0
DIFFERENT = {
    "Sentinel command flag infrastructure works correctly": "COMMAND lists only the commands of Redis 7.0",
    "Failover fails and times out": "a coordinated failover does not need PSYNC at the replica, so it succeeds",
    "Coordinated failover tolerates old primary command link disconnect": "the failover ends before the test cuts it",
}
"""The tests of the newer suites that fail on purpose, with the reasons. A failure would end the rest of their unit."""


def prepare(kind: str, folder: Path, suite: Path) -> None:
    """Recreate the parts of the source tree that the tests in ``suite`` use."""
    shutil.copytree(suite, folder / "tests")
    servers = REDIS
    if suite != SUITE:
        servers = VALKEY if (suite / "support" / "valkey.tcl").exists() else REDIS_8
        for unit in (folder / "tests" / "sentinel" / "tests").glob("*.tcl"):
            for name in DIFFERENT:
                unit.write_text(unit.read_text().replace(f'test "{name}"', f'list "{name}"'))
    server = Path(server_command(servers, Path())[0])
    if servers == VALKEY:
        server = server.resolve()  # The client is next to the link's target.
    product = VALKEY if servers == VALKEY else REDIS
    programs = folder / "src"
    programs.mkdir()
    for name in (f"{product}-server", f"{product}-cli"):
        (programs / name).symlink_to(server.with_name(name))
    command = shlex.join(sentinel_command(kind, Path("CONFIG"))).replace("CONFIG", '"$1"')
    # The tests signal the process that they started, so the shell must exec the sentinel.
    sentinel = programs / f"{product}-sentinel"
    sentinel.write_text(f"#!/bin/sh\nexport PYTHONPATH={ROOT / 'src'}\nexec {command}\n")
    sentinel.chmod(0o755)


def command(units: Sequence[str]) -> list[str]:
    words = ["tclsh", "tests/sentinel/run.tcl", "--dont-clean", "--config", "bind", "127.0.0.1 -::1"]
    for unit in units:
        words += ["--single", unit]
    if why_no_namespaces():
        return words
    return ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh", *words]


def run(kind: str, folder: Path, units: Sequence[str] = (), suite: Path = SUITE) -> tuple[int, int, str]:
    """Run the suite, and return the number of passed assertions, the exit status and the output."""
    prepare(kind, folder, suite)
    printed = folder / "printed"
    with printed.open("w") as out:
        done = subprocess.run(
            command(units), cwd=folder, stdin=subprocess.DEVNULL, stdout=out, stderr=out, timeout=SECONDS
        )
    text = re.sub(r"\x1b\[[\d;]*m", "", printed.read_text(errors="replace"))
    return len(re.findall(r"^[\d:]+> .* OK$", text, re.MULTILINE)), done.returncode, text


def require_suite() -> None:
    if reason := why_no(REDIS):
        pytest.skip(reason)
    if not SUITE.exists():
        pytest.skip("Redis's own tests are not unpacked")
    if shutil.which("tclsh") is None:
        pytest.skip("tclsh is not installed")


def test_short_units(tmp_path: Path) -> None:
    require_suite()
    passed, status, printed = run(KIND, tmp_path / "suite", SHORT_UNITS)
    assert (passed, status) == (SHORT_ASSERTIONS, 0), printed[-6000:]


@pytest.mark.soak
@pytest.mark.timeout(SECONDS + 60)
def test_all_units(tmp_path: Path) -> None:
    require_suite()
    passed, status, printed = run(KIND, tmp_path / "suite")
    assert (passed, status) == (ASSERTIONS, 0), printed[-6000:]


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("kind", choices=[OURS, REDIS, REDIS_8, VALKEY])
    parser.add_argument("units", nargs="*")
    parser.add_argument("--source", type=Path, default=SUITE.parent)
    arguments = parser.parse_args()
    suite_folder = Path(tempfile.mkdtemp(prefix="quorate-suite-")) / "suite"
    found, result, output = run(arguments.kind, suite_folder, arguments.units, arguments.source / "tests")
    print(f"{output}\n{found} assertions passed; see {suite_folder}/tests/sentinel/tmp")  # noqa: T201
    sys.exit(result)
