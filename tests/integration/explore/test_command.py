"""``quorate explore`` in real processes: the examples' bugs, the exit statuses, and the clean-up."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import psutil
import pytest
from tests.support.processes import restore_signals, wait_until

from quorate.cli.main import main

EXAMPLES = Path(__file__).parents[3] / "examples/explore"
EXPLORE = (sys.executable, "-m", "quorate", "explore")
TIMEOUT_S = 1100
ONE_WRITE = """
import os, sys, urllib.request
try:
    urllib.request.urlopen(urllib.request.Request(os.environ["CONSUL_HTTP_ADDR"] + "/v1/kv/a", b"1", method="PUT"))
except urllib.error.HTTPError:
    sys.exit("refused")
except OSError:
    print("CHECK: unknown")
    sys.exit(7)
"""
RESETS_OR_HANGS = """
import os, subprocess, sys, threading, redis

def test_counter():
    client = redis.Redis(*os.environ["REDIS_HOSTS"].split(":"))
    count = client.incr("a")
    threading.Thread(target=(stop := threading.Event()).wait).start()
    assert count == 1
    stop.set()
    subprocess.run([sys.executable, "-m", "quorate", "fault", "reset"], check=True)
"""
LEAVES_A_DAEMON = """
import os, sys, time
if not os.fork():
    os.setsid()
    if os.fork():
        os._exit(0)
    os.symlink(f"{os.getpid()}", sys.argv[1])
time.sleep(1000)
"""


def explore(*words: str | Path, fixed: bool = False) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "FIXED": str(int(fixed))}
    return subprocess.run([*EXPLORE, *words], env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_a_bug_is_found_and_its_rule_repeats_it(tmp_path: Path) -> None:
    program, xml = tmp_path / "app.py", tmp_path / "reports/faults.xml"
    # On a loaded machine, the client's timeout of 5 s could expose the bug without a fault.
    example = (EXAMPLES / "redis_incr_retry.py").read_text()
    program.write_text(example.replace("decode_responses=True", "decode_responses=True, socket_timeout=None"))
    options = ("--services=redis=1", "--jobs=1", "--late=0.1", "--limit=20m", f"--junit-xml={xml}")
    done = explore(*options, "--", sys.executable, program)
    assert done.returncode == 1, done
    assert "WRONG OUTCOME: lost response at redis INCRBY key=shop:points:alice #1\n" in done.stdout
    assert "AssertionError: 70" in done.stdout
    assert "docs/testing/recipes.md#an-update-applied-twice" in done.stdout
    assert ElementTree.parse(xml).find("*/*/failure") is not None
    (rule,) = re.findall(r"Replay +(quorate .*)", done.stdout)
    script = ("sh", "-c", f'"$0" -m {rule} && "$0" "$1"', sys.executable, str(program))
    command = [*EXPLORE[:-1], "run", "--services=redis=1", "--", *script]
    assert "AssertionError: 70" in subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S).stderr


@pytest.mark.soak
@pytest.mark.parametrize(
    ("option", "status", "text"),
    [
        ("--jobs=2", 3, "No verdict under"),
        ("--assertion-pattern=^CHECK", 1, "Failure   CHECK: unknown"),
        ("--budget=0.001", 3, "budget was used up before any fault"),
        ("--all-requests", 3, "lost request"),
        ("--reset=echo broken; exit 4", 125, "the command of --reset exited with 4: broken"),
    ],
)
def test_the_options(option: str, status: int, text: str) -> None:
    done = explore("--services=consul=1", "--late=0.1", option, "--", sys.executable, "-c", ONE_WRITE)
    assert done.returncode == status, done
    assert text in done.stdout + done.stderr


@pytest.mark.soak
@pytest.mark.parametrize(
    ("script", "text"), [("true", "sends no request"), ("echo no; false", "\n    no\n"), ("sleep 999", "still running")]
)
def test_a_test_that_cannot_be_searched(script: str, text: str, tmp_path: Path) -> None:
    done = explore("--services=zookeeper=1", "--limit=5", f"--data-dir={tmp_path}", "--", "sh", "-c", script)
    assert done.returncode == 3, done
    assert text in done.stdout
    assert len(list(tmp_path.glob("run-*/zookeeper"))) == 1


@pytest.mark.soak
@pytest.mark.parametrize(("ending", "status", "verdict"), [("$s", 0, "not restarted"), ("1", 3, "not classified")])
def test_only_the_launcher_can_excuse_a_failure_after_a_kill(ending: str, status: int, verdict: str) -> None:
    # The second request stands for a worker that outlives the test.
    script = f'"$0" -c "$1"; s=$?; [ $s = 137 ] || exit 0; [ {ending} = 1 ] || "$0" -c "$1"; exit {ending}'
    done = explore("--services=consul=1", "--late=0.1", "--", "sh", "-c", script, sys.executable, ONE_WRITE)
    assert done.returncode == status, done
    assert f"{verdict}: 2" in done.stdout


@pytest.mark.soak
def test_a_failed_assertion_counts_before_a_reset_and_a_hang(tmp_path: Path) -> None:
    (tmp_path / "test_app.py").write_text(RESETS_OR_HANGS)
    options = ("--services=redis=1", "--late=0.1", "--limit=20")
    done = explore(*options, "--", sys.executable, "-m", "pytest", tmp_path)
    assert done.returncode == 1, done
    assert "WRONG OUTCOME: lost response at redis INCRBY key=a #1" in done.stdout


def test_a_search_that_cannot_start_writes_its_xml(tmp_path: Path) -> None:
    assert main(["explore", "--reset=false", f"--junit-xml={tmp_path}/a.xml", "--", "true"]) == 125
    assert ElementTree.parse(tmp_path / "a.xml").find("*/*/error") is not None


@pytest.mark.parametrize("options", ["--jobs=0", "--jobs=2 --reset=true", "--budget=x", "--assertion-pattern=("])
def test_a_malformed_option(options: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["explore", *options.split(), "--", "true"]) == 2
    assert options.partition("=")[0] in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets a process adopt orphans")
@pytest.mark.parametrize("number", [signal.SIGINT, pytest.param(signal.SIGKILL, marks=pytest.mark.soak)])
def test_a_signal_leaves_nothing_behind(number: signal.Signals, tmp_path: Path) -> None:
    link, folder = tmp_path / "daemon", tmp_path / "tmp"
    folder.mkdir()
    with subprocess.Popen(
        [*EXPLORE, "--services=zookeeper=1", "--", sys.executable, "-c", LEAVES_A_DAEMON, link],
        env={**os.environ, "TMPDIR": str(folder)},
        start_new_session=True,
        preexec_fn=restore_signals,
    ) as search:
        try:
            wait_until(link.is_symlink, 280, "the daemon's start")
            processes = [psutil.Process(int(os.readlink(link))), *psutil.Process(search.pid).children(recursive=True)]
        finally:
            os.killpg(search.pid, number)
    assert search.returncode == (130 if number == signal.SIGINT else -number)
    wait_until(lambda: not any(map(is_running, processes)), 280, "the end of all processes")
    assert not list(folder.iterdir())


def is_running(process: psutil.Process) -> bool:
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@pytest.mark.soak
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("fixed", [False, True], ids=["bugs", "twins"])
def test_three_searches_find_each_bug_and_accuse_no_twin(fixed: bool) -> None:
    programs = sorted(EXAMPLES.glob("*.py"))
    assert len(programs) == 10
    for _ in range(3):
        runs = 0
        for program in programs:
            done = explore(f"--services={program.name.partition('_')[0]}", "--", sys.executable, program, fixed=fixed)
            assert done.returncode == (0 if fixed else 1), f"{program.name}\n{done.stdout}{done.stderr}"
            runs += int(re.findall(r"\((\d+) runs", done.stdout)[-1])
        assert runs <= 25 * len(programs)
