"""The helpers for Java, Go and Node.js in ``examples/testing``, and their pages."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from tests.support.processes import ROOT, wait_until
from tests.support.snippets import snippet

TIMEOUT_S = 900.0
EXAMPLES = ROOT / "examples/testing"
PROGRAMS = {"java": "mvn", "go": "go", "node": "node"}
SUITES = {"java": "mvn -B -q test", "go": "go test -count=1 .", "node": "node --test"}
RULES = {"java": "src/test/java/shop/ShopTest.java", "go": "shop_test.go", "node": "orders.test.mjs"}
"""The file with each example's fault rule."""
MISMATCHES = {
    "java": [('"Produce"', '"EndTxn"')],
    "go": [('"topic": "retried"', '"topic": "other"')],
    "node": [('key: "order"', 'key: "other"'), ("assert.rejects", "assert.doesNotReject")],
}
"""The edits after which that rule matches no request."""

pytestmark = pytest.mark.timeout(2 * TIMEOUT_S)


class Example:
    """A copy of an example, with a temporary directory of its own."""

    def __init__(self, language: str, folder: Path, temporary: str) -> None:
        self.language, self.temporary = language, Path(temporary)
        self.folder = shutil.copytree(EXAMPLES / language, folder / language, ignore=shutil.ignore_patterns("target"))
        path = os.pathsep.join((os.path.dirname(sys.executable), os.environ["PATH"]))
        self.environment = {**os.environ, "PATH": path, "TMPDIR": temporary}

    def start(self, command: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            ["sh", "-c", command],
            cwd=self.folder,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, command: str, status: int = 0) -> str:
        with self.start(command) as process:
            output = process.communicate(timeout=TIMEOUT_S)[0]
        assert process.returncode == status, output
        wait_until(lambda: not any(self.temporary.glob("quorate-testing-*")), TIMEOUT_S, "the cluster's removal")
        return output


@pytest.fixture
def example(language: str, tmp_path: Path) -> Iterator[Example]:
    if shutil.which(PROGRAMS[language]) is None:
        pytest.skip(f"there is no {PROGRAMS[language]}")
    # The path is short enough for the supervisor's sockets.
    with tempfile.TemporaryDirectory(dir="/tmp") as temporary:
        yield Example(language, tmp_path, temporary)


def test_the_page_quotes_the_example() -> None:
    source = (EXAMPLES / "java" / RULES["java"]).read_text()
    for part in snippet("testing/run.md", "drop_response", "java").split("…"):
        assert " ".join(part.split()) in " ".join(source.split())


@pytest.mark.parametrize(
    ("language", "command"), [("go", "go test -count=1 -vet=off ./quoratetest"), ("node", SUITES["node"])]
)
def test_the_helper_starts_a_cluster_and_adds_a_rule(example: Example, command: str) -> None:
    example.run(command)


@pytest.mark.soak
@pytest.mark.parametrize("language", SUITES)
def test_a_rule_that_never_fired_fails_the_test(example: Example) -> None:
    source = example.folder / RULES[example.language]
    text = source.read_text()
    for old, new in MISMATCHES[example.language]:
        text = text.replace(old, new)
    source.write_text(text)
    assert "never fired" in example.run(SUITES[example.language], status=1)


@pytest.mark.soak
@pytest.mark.parametrize("language", SUITES)
def test_the_suite_passes_alone_and_under_quorate_run(example: Example) -> None:
    example.run(SUITES[example.language])
    services = "consul" if example.language == "node" else "kafka"
    # Without the first folder of the PATH, the helper cannot start a cluster of its own.
    suite = f"sh -c 'PATH=${{PATH#*:}}; {SUITES[example.language]}'"
    example.run(f"quorate run --services {services} --nodes 1 -- {suite}")


@pytest.mark.soak
@pytest.mark.parametrize("language", SUITES)
def test_the_cluster_is_removed_after_sigkill(example: Example) -> None:
    def descendants(process: psutil.Process, word: str) -> list[psutil.Process]:
        found = []
        for child in process.children(recursive=True):
            with suppress(psutil.Error):
                found += [child] * (word in child.cmdline())
        return found

    with example.start(SUITES[example.language]) as suite:
        wait_until(lambda: bool(descendants(psutil.Process(suite.pid), "--nodes")), TIMEOUT_S, "quorate run")
        run = descendants(psutil.Process(suite.pid), "--nodes")[0]
        test = run.parent()
        assert test is not None
        test.suspend()
        wait_until(lambda: bool(descendants(run, "cat")), TIMEOUT_S, "the cluster's start")
        cluster = [run, *run.children(recursive=True)]
        test.kill()
        suite.communicate(timeout=TIMEOUT_S)

    def running(process: psutil.Process) -> bool:
        with suppress(psutil.Error):
            return process.status() != psutil.STATUS_ZOMBIE
        return False

    wait_until(lambda: not any(map(running, cluster)), TIMEOUT_S, "the end of the cluster")
    assert not list(example.temporary.glob("quorate-testing-*"))


@pytest.mark.soak
@pytest.mark.parametrize("language", ["java", "go"])
def test_the_search_finds_what_the_page_shows(example: Example) -> None:
    mark = f"$ {PROGRAMS[example.language]} "
    command, *shown = snippet("../examples/testing/README.md", mark, "text").removeprefix("$ ").splitlines()
    output = example.run(command, status=1)
    assert all(line in output for line in shown), output  # The title may go on with a function.
    example.run("quorate explore")
