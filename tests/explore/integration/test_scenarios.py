"""``quorate explore`` in real processes: a bug of each kind, bad input, and the clean-up."""

import json
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import psutil
import pytest
from tests.explore.support.scenarios import EXPLORE, QUICK, SERIAL, environment, explore, replay, server, worker, write
from tests.support.limits import TIMEOUT_S
from tests.support.processes import restore_signals, wait_until

from quorate.explore.experiments.failed_request import LOST_RESPONSE, REFUSAL

pytestmark = pytest.mark.slow


def test_a_lost_update_is_found_and_a_failed_action_is_not_accused(tmp_path: Path) -> None:
    xml, page = tmp_path / "out/result.xml", tmp_path / "result.html"
    reports = (f"--junit-xml={xml}", f"--html={page}", f"--json={tmp_path}/result.json")
    output = explore(server(tmp_path, "count", QUICK), 1, "--jobs=2", *reports)
    assert "pause at web: redis SET count (go and go)" in output
    counts = json.loads((tmp_path / "result.json").read_text())["counts"]
    assert f"1 finding from 1 race and {6 - counts['equivalent']} faults" in output
    assert len(ElementTree.parse(xml).findall(".//failure")) == 1
    assert "<svg" in page.read_text()


@pytest.mark.parametrize(
    "after",
    ["None", "lambda self, link, *_: (link.loop.call_soon(lambda: 1 / 0), link.drain()) and None"],
    ids=["handler", "callback"],
)
def test_an_error_in_the_proxy_is_not_a_pass(after: str, tmp_path: Path) -> None:
    planted = f"from quorate.faults import kinds; kinds.DropResponse.after = {after}; import quorate.cli.main as cli"
    arguments = ["explore", str(server(tmp_path, "count")), replay(LOST_RESPONSE, "redis SET count")]
    command = [sys.executable, "-c", f"{planted}; raise SystemExit(cli.main())", *arguments]
    done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 3, done.stdout + done.stderr
    assert "internal error" in done.stdout
    assert done.stderr.count("Traceback") == 1


def test_the_pop_with_the_job_gets_the_fault_and_computing_is_not_idle(tmp_path: Path) -> None:
    output = explore(worker(tmp_path, "compute"), 1, replay(LOST_RESPONSE, "redis BRPOP jobs"))
    assert "lost response at web: redis BRPOP jobs" in output
    assert "missing Redis key done" in output
    assert "did not move the clocks" in output


def test_accept_covers_only_its_own_finding(tmp_path: Path) -> None:
    refusal = replay(REFUSAL, "redis SET bob")
    (accept,) = re.findall("accept = .*", explore(server(tmp_path, "transfer"), 1, refusal, "--lang=zh"))
    assert "1 accepted" in explore(server(tmp_path, "transfer", SERIAL + accept), 0, refusal)
    other_cause = re.sub(r"#\w+", "#000000", accept)
    assert "1 wrong" in explore(server(tmp_path, "transfer", SERIAL + other_cause), 1, refusal)


def test_a_budget_that_ends_during_the_start_is_no_pass(tmp_path: Path) -> None:
    assert "nothing was tested" in explore(server(tmp_path, "mark"), 3, "--jobs=1", "--budget=0.001s")


@pytest.mark.parametrize(
    ("app", "action", "keys", "message"),
    [
        (
            "echo no module; exit 4",
            "true",
            "",
            "status 4 at its start, but must keep running. Its output:\n    no module",
        ),
        pytest.param("@ work mark", "true", "schema = 'exit 5'", "schema exited with status 5", marks=pytest.mark.soak),
        ("echo no table; @ work mark", "true", "setup = 'false'", "web was running. Its output:\n    no table"),
        ("@ work mark", "exit 6", "", "actions.go exited with status 6"),
        ("@ work mark", "true", "check = 'false'", "without any fault, check exited with status 1"),
        ("@ work mark", "@ mark", "", "no action made an app write"),
        ("LISTEN=$PORT @ serve mark", "true", "", "no app sent a request to redis"),
        ("LISTEN=$PORT @ serve grow", "@ ask", "", "members"),
    ],
    ids=["start", "schema", "setup", "action", "check", "no-write", "bypass", "unstable"],
)
def test_bad_input_is_never_a_clean_result(tmp_path: Path, app: str, action: str, keys: str, message: str) -> None:
    assert message in explore(write(tmp_path, app, action, SERIAL + keys), 3, "--jobs=1")


@pytest.mark.soak
def test_a_value_that_follows_from_a_generated_id_is_not_compared(tmp_path: Path) -> None:
    assert "differ between fault-free runs, in: signature" in explore(server(tmp_path, "sign", QUICK), 0, "--jobs=2")


@pytest.mark.soak
def test_a_budget_drops_no_outcome_of_a_known_cause(tmp_path: Path) -> None:
    output = explore(worker(tmp_path, "mark"), 1, "--jobs=1", "--budget=60m")
    assert "1 finding from 0 races and 6 faults" in output
    assert "also follows from" in output
    assert "incomplete" not in output


@pytest.mark.soak
def test_a_retry_after_a_backoff_is_part_of_the_run(tmp_path: Path) -> None:
    output = explore(worker(tmp_path, "back_off", "later = false\nraces = false"), 1, "--jobs=1")
    assert "lost response at web: redis INCR total" in output


def test_a_compose_files_database_needs_the_users_permission(tmp_path: Path) -> None:
    (tmp_path / "compose.yml").write_text("services: {db: {image: postgres, environment: [POSTGRES_PASSWORD=x]}}")
    scenario = write(tmp_path, "sleep 999", "false")
    scenario.write_text(scenario.read_text().replace("services = ['redis']", "compose = 'compose.yml'"))
    assert "only a superuser can restore" in explore(scenario, 2)
    scenario.write_text(f"schema = 'exit 5'\n{scenario.read_text()}")
    assert "schema exited with status 5" in explore(scenario, 3, "--compose-allow=programs")


@pytest.mark.skipif(not Path("/proc/net/tcp").exists(), reason="needs procfs")
@pytest.mark.parametrize("is_allowed", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_a_connection_to_the_users_own_server_needs_permission(tmp_path: Path, is_allowed: bool) -> None:
    with socket.create_server(("127.0.0.1", 0)) as own:
        port = own.getsockname()[1]
        scenario = server(tmp_path, "mirror", SERIAL + (f"outside = ['*:{port}']" if is_allowed else ""))
        output = explore(scenario, 0 if is_allowed else 3, "--jobs=1", "--host-network", MIRROR=str(port))
    assert is_allowed or f"not searched: apps.web is connected to 127.0.0.1:{port}" in output


def test_an_action_cannot_use_the_url_of_an_app_without_a_port(tmp_path: Path) -> None:
    assert "apps.web: expected a command with $PORT" in explore(write(tmp_path, "npm start", "curl $WEB/pay"), 2)


@pytest.mark.soak
def test_a_search_that_misses_most_faults_has_no_verdict(tmp_path: Path) -> None:
    until_the_first_fault = "test -e failed || @ ask || { touch failed; false; }"
    scenario = write(tmp_path, "LISTEN=$PORT @ serve mark", until_the_first_fault)
    assert "the application did not repeat a write" in explore(scenario, 3, "--jobs=1")


def test_only_env_passes_on_the_addresses_of_other_servers(tmp_path: Path) -> None:
    inherited = {"DATABASE_URL": "mysql://live", "PGHOST": "live", "BROKER": "redis://live", "MYSQL_HOST": "live"}
    inherited |= {"ORM": "mysql+pymysql://live", "JDBC": "jdbc:mariadb://live", "GO": "root@tcp(live:3306)/shop"}
    inherited |= {"DB": "jdbc:mysql://live"}
    keys = f"""schema = 'echo "[${"$".join(inherited)}] $CHOSEN"; false'\nenv = {{CHOSEN = '$BROKER'}}"""
    assert "[] redis://live" in explore(worker(tmp_path, "mark", SERIAL + keys), 3, "--jobs=1", **inherited)


@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGKILL, -9)], ids=["ctrl-c", "kill"])
def test_a_signal_leaves_nothing_behind(tmp_path: Path, number: int, status: int) -> None:
    daemon = 'python -c "import os, time; os.setsid(); time.sleep(999)"'
    scenario = write(tmp_path, f"{daemon} & @ work mark", "touch acting; exec sleep 999")
    (temporary := tmp_path / "tmp").mkdir()
    command, variables = [*EXPLORE, str(scenario), "--jobs=1"], environment(TMPDIR=str(temporary))
    with subprocess.Popen(command, env=variables, preexec_fn=restore_signals) as search:
        try:
            wait_until((tmp_path / "acting").exists, TIMEOUT_S, "the action runs")
            descendants = psutil.Process(search.pid).children(recursive=True)
        finally:
            search.send_signal(number)
        assert search.wait(TIMEOUT_S) == status
    wait_until(lambda: not any(map(_is_alive, descendants)), TIMEOUT_S, "all processes have ended")
    if number == signal.SIGINT:
        assert not [*temporary.glob("quorate-explore-*"), *temporary.glob("quorate-testing-*")]


def _is_alive(process: psutil.Process) -> bool:
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
