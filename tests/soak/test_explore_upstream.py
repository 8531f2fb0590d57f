"""``quorate explore`` gives the same verdicts in front of the originals as on Quorate's servers."""

import os
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import pytest
from tests.support.processes import ROOT
from tests.support.upstream import original

pytestmark = pytest.mark.soak

PROGRAMS = sorted((ROOT / "examples" / "explore").glob("*.py"))


@pytest.fixture(scope="module")
def upstream(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], str]]:
    """Start the original of a service when it is first needed."""
    with ExitStack() as stack:
        folder = tmp_path_factory.mktemp("originals")
        yield cache(lambda service: stack.enter_context(original(service, folder / service, brokers=1)))


@pytest.mark.parametrize("fixed", [False, True], ids=["bug", "twin"])
@pytest.mark.parametrize("program", PROGRAMS, ids=lambda path: path.stem)
def test_only_the_bug_is_accused(program: Path, fixed: bool, upstream: Callable[[str], str]) -> None:
    servers = upstream(program.stem.partition("_")[0])
    reset = shlex.join([sys.executable, "-m", "tests.support.upstream", servers])
    words = ["explore", f"--upstream={servers}", f"--reset={reset}", "--", sys.executable, str(program)]
    environment = {**os.environ, "FIXED": str(int(fixed))}
    done = subprocess.run(
        [sys.executable, "-m", "quorate", *words], cwd=ROOT, env=environment, capture_output=True, text=True
    )
    sys.stdout.write(done.stdout)
    assert done.returncode == (0 if fixed else 1), done.stderr
    assert "Traceback" not in done.stderr
