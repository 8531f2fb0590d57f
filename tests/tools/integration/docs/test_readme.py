"""The examples in the README and the docs run and print the documented output. The Chinese pages match."""

import os
import re
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support import snippets
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, free_ports

from quorate.common.extras import EXTRAS
from quorate.demos import MECHANISMS
from quorate.testing import Cluster

README, CHINESE = (ROOT / name for name in ("README.md", "README.zh-CN.md"))
SHOP = ROOT / "examples/shop"
GETTING_STARTED = ROOT / "docs/tutorial.md"
INSTALL = ROOT / "docs/install.md"
FIRST_SEARCH = ROOT / "docs/search/first-search.md"
CONSISTENCY = [ROOT / "docs" / name for name in ("consistency.md", "consistency.zh-CN.md")]
ADDRESSES = "127.0.0.1:31101,127.0.0.1:31102,127.0.0.1:31103"
"""The addresses that the docs use."""


class Up:
    """``quorate up`` with only ZooKeeper and one Kafka node."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._log = folder / "stderr"
        services = "zookeeper,kafka=1"
        with self._log.open("wb") as output:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "quorate", "up", "--services", services, "--data-dir", str(folder / "data")],
                stdout=subprocess.PIPE,
                stderr=output,
                text=True,
            )
        assert self.process.stdout is not None
        assert self.process.stdout.readline() == "ready\n", self._log.read_text()
        self.addresses = self.process.stdout.readline().split()[1]

    def leader(self) -> int:
        """Return the leader's process ID from the status table."""
        return int(re.findall(r"^zookeeper/\d +(\d+) +leader ", self._log.read_text(), re.MULTILINE)[-1])


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    running = Up(tmp_path_factory.mktemp("up"))
    yield running
    running.process.terminate()
    running.process.communicate(timeout=TIMEOUT_S)


def indented_after(text: str, what: str) -> str:
    """Return the block that follows ``what``, without its indentation."""
    block = re.match(r"\n*((?:    .*\n|\n)+)", text.partition(what)[2])
    assert block is not None
    return re.sub(r"^    ", "", block[1], flags=re.MULTILINE).strip() + "\n"


@pytest.mark.slow
def test_kazoo_example_output(up: Up) -> None:
    text = GETTING_STARTED.read_text()
    code = snippets.snippet("tutorial.md", "KazooClient(").replace(ADDRESSES, up.addresses)
    for _ in range(2):
        done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=TIMEOUT_S)
        assert done.stdout == indented_after(text, "It prints\n"), done.stderr


@pytest.mark.slow
def test_the_commands_run_twice(up: Up) -> None:
    example = GETTING_STARTED.read_text().partition("```sh\n")[2].partition("```")[0]
    (up.folder / ".venv").symlink_to(sys.prefix)
    for _ in range(2):
        done = subprocess.run(
            ["sh", "-e", "-c", example], cwd=up.folder, capture_output=True, text=True, timeout=TIMEOUT_S
        )
        assert done.returncode == 0, done.stdout + done.stderr
        assert done.stdout.splitlines()[-1] == "apples"


@pytest.mark.slow
def test_fenced_lock_example_output(up: Up) -> None:
    text = (ROOT / "docs/fix/locks.md").read_text()
    code = (ROOT / "examples/fencing_token.py").read_text().replace(ADDRESSES, up.addresses)
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.stdout == indented_after(text, "It prints\n"), done.stderr


@pytest.mark.slow
def test_failover_transcript_matches_real_run(up: Up) -> None:
    shown = indented_after(GETTING_STARTED.read_text(), "start a writer:\n").splitlines()
    command, *lines = shown
    words = command.removeprefix("$ python ").replace(ADDRESSES, up.addresses).split()
    for kill_leader in (False, True):  # The second run finds the znodes of the first.
        with subprocess.Popen(
            [sys.executable, *words], cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as writer:
            assert writer.stdout is not None
            assert writer.stdout.readline() == f"{lines[0]}\n"
            if kill_leader:
                # The client may be connected to any member, and notices only the failure of that one or of the leader.
                subprocess.run(["kill", f"-{signal.SIGKILL:d}", str(up.leader())], check=True)
                line = writer.stdout.readline()
            writer.kill()
    assert re.sub(r"\d+", "N", line) == re.sub(r"\d+", "N", lines[1]) + "\n"


def run_transcript(mark: str, folder: Path, page: str) -> tuple[str, list[str]]:
    """Run the last command of a transcript. Return its output, and the lines that the page shows."""
    command, *shown = snippets.snippet(page, mark, "text").rpartition("$ ")[2].splitlines()
    environment = {**os.environ, "PATH": os.pathsep.join((os.path.dirname(sys.executable), os.environ["PATH"]))}
    done = subprocess.run(
        command.split(), cwd=folder, env=environment, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S
    )
    return done.stdout, shown


@pytest.mark.parametrize("page", ["../README.md", "search/first-search.md"])
def test_the_pages_quote_the_shop_as_it_is(page: str) -> None:
    for mark in ("def sell(", "def sell_fixed("):
        assert snippets.snippet(page, mark) in (SHOP / "shop.py").read_text()
    assert (SHOP / "shop.toml").read_text() == snippets.snippet("search/first-search.md", "shop.py", "toml")


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_the_search_finds_both_bugs_of_the_shop_and_none_in_the_cure() -> None:
    _, *shown = snippets.snippet("../README.md", "make shop", "text").splitlines()
    # Other tests are using the environment, so make must not install or compile anything.
    command = ["make", "--old-file=bytecode", "--old-file=.venv/demo.stamp", "shop", "ARGS=--jobs=2"]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    assert done.returncode == 0, done.stdout
    assert re.findall(r": (\d+) findings from", done.stdout) == ["2", "0"]
    for line in shown:  # The jobs confirm the findings in any order.
        assert line.partition(":")[2] in done.stdout
    for page in ("search/first-search.md", "search/findings.md"):
        assert snippets.snippet(page, "FINDING 1", "text").removeprefix("FINDING 1") in done.stdout


@pytest.mark.soak
def test_the_search_of_the_tutorial() -> None:
    output, shown = run_transcript("$ quorate explore", ROOT, "tutorial.md")
    assert set(shown) <= set(output.splitlines()), output
    fixed = indented_after(GETTING_STARTED.read_text(), "finds no bug:\n")
    path = os.pathsep.join((os.path.dirname(sys.executable), os.environ["PATH"]))
    subprocess.run(["sh", "-c", fixed], cwd=ROOT, env={**os.environ, "PATH": path}, check=True, timeout=TIMEOUT_S)


@pytest.mark.parametrize("page", ["../README.md", "../README.zh-CN.md", "tutorial.md", "tutorial.zh-CN.md"])
def test_the_first_pages_quote_the_demos_as_they_are(page: str) -> None:
    translations = tomllib.loads((ROOT / "src/quorate/demos/zh.toml").read_text())
    templates = translations.values() if "zh-CN" in page else translations.keys()
    patterns = [re.sub(r"\\\{.*?\\\}", ".+", re.escape(text)) for text in templates]
    for line in snippets.snippet(page, "make demo", "text").splitlines()[1:]:
        assert re.fullmatch(rf"(?:\d\. |   [✓✗] )(?:{'|'.join(patterns)})", line), line


@pytest.mark.slow
def test_the_first_example_of_operations(tmp_path: Path) -> None:
    text = (ROOT / "docs/servers/operations.md").read_text()
    shown = indented_after(text, "It prints\n")
    example = text.partition("```sh\n")[2].partition("```")[0].replace("2181", str(free_ports(1)[0]))
    path = os.pathsep.join((os.path.dirname(sys.executable), os.environ["PATH"]))
    done = subprocess.run(
        ["sh", "-e", "-c", example],
        cwd=tmp_path,
        env={**os.environ, "PATH": path},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
    )
    assert done.returncode == 0, done.stderr
    first, *_, last = done.stdout.splitlines()
    assert first.split() == shown.splitlines()[0].split()
    assert last == shown.splitlines()[-1]


@pytest.mark.slow
def test_the_first_example_of_kafka() -> None:
    example = (ROOT / "docs/servers/kafka.md").read_text().partition("```python\n")[2].partition("```")[0]
    with Cluster(kafka=1) as cluster:
        code = example.replace("127.0.0.1:31201,127.0.0.1:31202,127.0.0.1:31203", cluster.kafka.hosts)
        code = code.replace("poll(10)", f"poll({TIMEOUT_S})")  # for a busy machine
        done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (done.returncode, done.stdout) == (0, "b'apples'\n"), done.stderr


def test_no_example_injects_a_fault_by_member_number() -> None:
    """The effect would depend on the member that won the election."""
    by_number = r"\w\[\d\]\.(?:kill|stop|pause|cut)\(|quorate fault .*/\d"
    for page in (README, CHINESE, *(ROOT / "docs").rglob("*.md")):
        assert not re.findall(by_number, page.read_text()), page


def test_the_docs_name_every_extra() -> None:
    rows = INSTALL.read_text().partition("| brings |\n")[2].partition("\n\n")[0].splitlines()
    assert {name for row in rows for name in re.findall(r"`(.+?)`", row.split("|")[1])} == set(EXTRAS)


def code_of(path: Path) -> list[str]:
    """Return every code block, without shell comments and the demo's output, which are translated."""
    blocks = re.findall(r"```[\s\S]*?```|(?:^    .*\n)+", path.read_text(), re.MULTILINE)
    blocks = [block for block in blocks if "$ make demo" not in block]
    return [re.sub(r" +# .*", "", block) if not block.startswith("```") else block for block in blocks]


def names_of(path: Path) -> list[list[str]]:
    """Return the code spans and the empty cells of each table row."""
    rows = [line for line in path.read_text().splitlines() if line.startswith("| ")]
    return [[*re.findall(r"`[^`]+`", row), *["" for cell in row.split("|")[1:-1] if not cell.strip()]] for row in rows]


def test_the_chinese_readme_has_the_same_commands_tables_and_links() -> None:
    assert code_of(CHINESE) == code_of(README)
    assert names_of(CHINESE) == names_of(README)
    figures = [re.findall(r"\| [\d.,]+ (?:m?s|MiB) ", path.read_text()) for path in (README, CHINESE)]
    assert figures[0] == figures[1] != []
    assert links_of(CHINESE) == links_of(README)


@pytest.mark.parametrize("page", [INSTALL, GETTING_STARTED, FIRST_SEARCH], ids=lambda page: page.stem)
def test_a_translated_page_has_the_same_code(page: Path) -> None:
    assert code_of(page.with_suffix(".zh-CN.md")) == code_of(page)


@pytest.mark.parametrize("name", ["optimistic", "outbox"])
def test_a_translated_guide_has_the_same_code_and_sections(name: str) -> None:
    english, chinese = (ROOT / "docs/fix" / f"{name}{suffix}" for suffix in (".md", ".zh-CN.md"))
    assert code_of(chinese) == code_of(english)
    assert re.findall(r"(?m)^#+ ", chinese.read_text()) == re.findall(r"(?m)^#+ ", english.read_text())


def links_of(path: Path) -> list[str]:
    """Return the link targets, without the links to the other language, and the anchors in translated pages."""
    targets = re.findall(r"\]\((?!#|README|consistency)([^)]*)\)", path.read_text())
    return [re.sub(r"(consistency|tutorial)\.md#.*", r"\1.md", target.replace(".zh-CN.", ".")) for target in targets]


def test_the_pages_on_consistency_have_the_same_links() -> None:
    assert links_of(CONSISTENCY[0]) == links_of(CONSISTENCY[1])


@pytest.mark.parametrize("page", CONSISTENCY, ids=["en", "zh"])
def test_the_pages_on_consistency_quote_the_demos_as_they_are(page: Path) -> None:
    chinese = tomllib.loads((ROOT / "src/quorate/demos/zh.toml").read_text())
    templates = [re.sub(r"\\\{.*?\\\}", ".+", re.escape(text)) for text in (*chinese, *chinese.values())]
    line = re.compile(rf"(?:\d\. |   [✓✗•] | +[\d.]+ s  .{{22}} |   )(?:{'|'.join(templates)})")
    transcripts = re.findall(r"```text\n\$ quorate demo (\w+).*?\n(.*?)```", page.read_text(), re.DOTALL)
    assert [name for name, _ in transcripts] == list(MECHANISMS)
    assert [each for _, text in transcripts for each in text.splitlines() if each and not line.fullmatch(each)] == []
