"""``quorate demo``: every demo shows its point, and leaves nothing behind however it ends."""

import os
import pty
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import psycopg
import pytest
from tests.support.databases import Postgres, path_with_postgres, why_no_postgres
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, restore_signals, wait_until

from quorate import outbox
from quorate.demos import MECHANISMS

WITHOUT_DATABASE = [name for name in MECHANISMS if name != "outbox"]


def running_in(folder: str) -> list[str]:
    """Return the processes whose working directory is in the folder."""
    found = []
    for process in psutil.process_iter():
        with suppress(OSError, psutil.Error):
            if process.cwd().startswith(folder):
                found.append(" ".join(process.cmdline()))
    return found


@contextmanager
def demo(*arguments: str, locale: str = "C.UTF-8", terminal: int | None = None) -> Iterator[subprocess.Popen[str]]:
    """Start the command as a terminal's job. Afterwards, check that it has left no file and no process."""
    # pytest's own folders have paths that are too long for unix sockets, so the demo would not use them.
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        with subprocess.Popen(
            [sys.executable, "-m", "quorate", "demo", *arguments],
            cwd=folder,
            env={
                **os.environ,
                "PATH": path_with_postgres(),
                "TMPDIR": folder,
                "LANGUAGE": "",
                "LC_ALL": locale,
                "PYTHONIOENCODING": "utf-8",
            },
            stdin=subprocess.DEVNULL if terminal is None else terminal,
            stdout=subprocess.PIPE if terminal is None else terminal,
            stderr=subprocess.PIPE,
            encoding="utf-8",
            start_new_session=True,
            preexec_fn=restore_signals,
        ) as process:
            try:
                yield process
            finally:
                process.terminate()
        assert os.listdir(folder) == []
        wait_until(lambda: not running_in(os.path.realpath(folder)), TIMEOUT_S, "the end of the demo's processes")


def passed(*arguments: str, locale: str = "C.UTF-8") -> str:
    with demo(*arguments, locale=locale) as process:
        output, errors = process.communicate()
    assert (process.returncode, errors) == (0, ""), output
    return output


def interrupt(process: subprocess.Popen[str], after: str, number: signal.Signals = signal.SIGINT) -> None:
    assert process.stdout is not None
    assert any(after in line for line in process.stdout)
    os.killpg(process.pid, number)
    _, errors = process.communicate()
    assert (process.returncode, errors) == (128 + number, "")


OUTLINES = {
    "2pc": "1✗2✓3✓4✓",
    "optimistic": "1✗2✓✓✓3✓",
    "paxos": "1✗2✓3✓",
    "zab": "1✗23✓",
    "kafka": "1✗2✓3✓4✓",
    "sentinel": "1✗2✓3✗4✓",
    "registry": "1✗23✓✓✓4✓",
    "outbox": "1✗✗2✓✓3✓",
}
"""The numbers of each demo's parts, with their anomalies and their checks."""


def check_steps(name: str, output: str) -> None:
    marks = re.findall(r"^(\d)\. |^   ([✗✓])", output, re.MULTILINE)
    assert "".join(part or verdict for part, verdict in marks) == OUTLINES[name]
    files = re.findall(r"/\S+\.py", output.splitlines()[-1])
    assert [Path(file).is_file() for file in files] == [True, True]


@pytest.mark.soak
@pytest.mark.parametrize("name", WITHOUT_DATABASE)
def test_a_demo_shows_its_point(name: str) -> None:
    """In CI, the next test runs these demos, and the test with PostgreSQL checks the steps of one."""
    check_steps(name, passed(name))


@pytest.mark.slow
def test_all_demos_end_with_a_table_in_the_language_of_the_locale() -> None:
    if reason := why_no_postgres():
        pytest.skip(reason)
    output = passed("all", "--step", locale="zh_CN.UTF-8")  # Without a terminal, --step does not wait.
    *_, summary = output.split("\n\n")
    verdicts = dict(re.findall(r"^(\w+) +(?:\d+ s +)?(\S+)", summary.partition("\n")[2], re.MULTILINE))
    assert verdicts == dict.fromkeys(MECHANISMS, "通过")
    assert "该行的值为 200" in output
    assert output.startswith("--step ")
    assert re.findall("(.) 悬而未决", output) == ["•"]


@pytest.mark.slow
def test_a_step_waits_for_enter_but_the_demo_does_not() -> None:
    """So a pause of any length changes nothing, and Ctrl-C at a prompt has nothing more to clean up."""
    ours, theirs = pty.openpty()
    with open(ours, "r+b", buffering=0) as keyboard, demo("optimistic", "--step", terminal=theirs) as process:
        os.close(theirs)

        def step() -> str:
            shown = b""
            while not re.search(b"Ctrl-C: quit.*\n", shown):
                read = keyboard.read(4096)
                assert read, shown
                shown += read
            return shown.decode(errors="replace")

        assert re.findall(r"\d\. \w+", step()) == ["1. Without"]
        folder = psutil.Process(process.pid).cwd()
        wait_until(lambda: not os.listdir(folder), 300, "the end of the demo behind the prompt")
        keyboard.write(b"\n")
        assert re.findall(r"\d\. \w+", step()) == ["2. The"]
        process.send_signal(signal.SIGINT)
        assert (process.communicate()[1], process.returncode) == ("", 130)


@pytest.mark.parametrize(
    ("name", "after", "number"),
    [
        ("all", "━━", signal.SIGINT),
        pytest.param("sentinel", "acknowledged", signal.SIGINT, marks=pytest.mark.soak),
        pytest.param("kafka", "cut off", signal.SIGHUP, marks=pytest.mark.slow),
        pytest.param("registry", "watcher", signal.SIGTERM, marks=pytest.mark.soak),
    ],
)
def test_a_signal_ends_the_run(name: str, after: str, number: signal.Signals) -> None:
    with demo(name) as process:
        interrupt(process, after, number)


@pytest.mark.soak
@pytest.mark.slow
def test_a_reader_that_exits_ends_the_run() -> None:
    with demo("all") as process:
        assert process.stdout is not None
        assert process.stderr is not None
        assert any("Alice has" in line for line in process.stdout)
        process.stdout.close()
        assert (process.stderr.read(), process.wait()) == ("", 141)


@pytest.mark.slow
@pytest.mark.parametrize("address", ["host=127.0.0.1 port={port} password=sekret", "postgres//user:sekret@host"])
def test_a_demo_that_cannot_run_fails(address: str) -> None:
    with demo("outbox", "--lang=zh", "--postgres", address.format(port=free_ports(1)[0])) as process:
        output, errors = process.communicate()
    assert (process.returncode, errors) == (1, "")
    assert re.search("失败：(PostgreSQL|--postgres): ", output)
    assert "sekret" not in output


@pytest.mark.slow
def test_postgres_takes_part_and_keeps_nothing(tmp_path: Path) -> None:
    if reason := why_no_postgres():
        pytest.skip(reason)
    with Postgres(tmp_path / "postgres") as server, psycopg.connect(server.conninfo, autocommit=True) as connection:
        with demo("outbox", "--postgres", server.conninfo) as process:
            interrupt(process, "A dual write")
        # The demo must neither publish the events of the user's own outbox nor drop it.
        for statement in outbox.ddl("postgresql"):
            connection.execute(statement.encode())
        with connection.transaction():
            own = outbox.add(connection, "order", 1, "created", None)
        check_steps("outbox", passed("outbox", "--postgres", server.conninfo))
        assert connection.execute("select id from quorate_outbox").fetchall() == [(own,)]
        assert connection.execute("select nspname from pg_namespace where nspname ~ 'demo'").fetchall() == []
