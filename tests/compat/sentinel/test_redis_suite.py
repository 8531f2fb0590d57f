"""Redis's own Sentinel tests, version 7.0.15, with our sentinel in the place of redis-sentinel.

The tests are Tcl, and come with Redis's source (scripts/redis unpacks them). They start five sentinels and five servers on fixed ports, so they get a network of their own
where this machine allows it. The original passes all 152 assertions; QUORATE_TEST_SENTINEL=redis runs it. ``python -m tests.compat.sentinel.test_redis_suite KIND [UNIT…]`` shows
what the tests print, and leaves their folder with all logs.
"""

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
from tests.support.redis import OURS, REDIS, program, sentinel_command, why_no

SUITE = ROOT / ".deps" / "redis" / "suite" / "tests"
KIND = os.environ.get("QUORATE_TEST_SENTINEL", OURS)
ASSERTIONS = 152
SHORT_UNITS = ("01-conf", "03-", "05-", "06-", "08-", "09-", "10-", "11-", "13-")
"""Those that take seconds; the others wait for down times again and again."""
SHORT_ASSERTIONS = 95
SECONDS = 600.0


def prepare(kind: str, folder: Path) -> None:
    """The layout of Redis's source folder, as far as the tests look at it."""
    shutil.copytree(SUITE, folder / "tests")
    programs = folder / "src"
    programs.mkdir()
    for name in ("redis-server", "redis-cli"):
        (programs / name).symlink_to(program(name))
    command = shlex.join(sentinel_command(kind, Path("CONFIG"))).replace("CONFIG", '"$1"')
    # the tests stop and kill the process that they started, so the shell becomes the sentinel
    (programs / "redis-sentinel").write_text(f"#!/bin/sh\nexport PYTHONPATH={ROOT / 'src'}\nexec {command}\n")
    (programs / "redis-sentinel").chmod(0o755)


def command(units: Sequence[str]) -> list[str]:
    words = ["tclsh", "tests/sentinel/run.tcl", "--dont-clean", "--config", "bind", "127.0.0.1 -::1"]
    for unit in units:
        words += ["--single", unit]
    if why_no_namespaces():
        return words
    return ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh", *words]


def run(kind: str, folder: Path, units: Sequence[str] = ()) -> tuple[int, int, str]:
    """How many assertions held, the exit status, and all that was printed."""
    prepare(kind, folder)
    printed = folder / "printed"
    with printed.open("w") as out:
        done = subprocess.run(
            command(units), cwd=folder, stdin=subprocess.DEVNULL, stdout=out, stderr=out, timeout=SECONDS
        )
    text = re.sub(r"\x1b\[[\d;]*m", "", printed.read_text(errors="replace"))
    return len(re.findall(r"^[\d:]+> .* OK$", text, re.MULTILINE)), done.returncode, text


def needed() -> None:
    if reason := why_no(REDIS):
        pytest.skip(reason)
    if not SUITE.exists():
        pytest.skip("Redis's own tests are not unpacked (make test-deps)")
    if shutil.which("tclsh") is None:
        pytest.skip("tclsh is not installed (make test-deps)")


def test_short_units(tmp_path: Path) -> None:
    needed()
    held, status, printed = run(KIND, tmp_path / "suite", SHORT_UNITS)
    assert (held, status) == (SHORT_ASSERTIONS, 0), printed[-6000:]


@pytest.mark.soak
@pytest.mark.timeout(SECONDS + 60)
def test_all_units(tmp_path: Path) -> None:
    needed()
    held, status, printed = run(KIND, tmp_path / "suite")
    assert (held, status) == (ASSERTIONS, 0), printed[-6000:]


if __name__ == "__main__":
    place = Path(tempfile.mkdtemp(prefix="quorate-suite-")) / "suite"
    found, result, said = run(sys.argv[1], place, sys.argv[2:])
    print(f"{said}\n{found} assertions held; see {place}/tests/sentinel/tmp")  # noqa: T201
    sys.exit(result)
