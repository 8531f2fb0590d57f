"""Whole searches for the bugs that are easy to miss."""

import re
import shutil
from pathlib import Path

import pytest
from tests.explore.support.scenarios import SERIAL, explore, replay, server, worker

from quorate.explore.experiments.failed_request import LOST_RESPONSE, REFUSAL

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1200)]


@pytest.mark.parametrize(
    ("handler", "expected"),
    [
        ("transfer", "missing Redis key bob"),
        ("scripts", "is 10, expected 5"),
        ("seats", "lost response at web: redis MSETEX"),
        ("locked", "extra Redis key lock"),
    ],
)
def test_a_lost_response_exposes_the_bug(tmp_path: Path, handler: str, expected: str) -> None:
    # With retry, half of an action is no finding, and only the script that is not idempotent remains.
    keys = SERIAL + ("retry = true" if handler == "scripts" else "")
    output = explore(server(tmp_path, handler, keys), 1, "--jobs=2")
    assert expected in output
    assert handler == "scripts" or "twice" not in output


def test_a_retry_completes_half_an_action(tmp_path: Path) -> None:
    explore(server(tmp_path, "transfer", SERIAL + "retry = true"), 0, "--jobs=2")


def test_the_printed_lines_replay_and_accept_a_finding(tmp_path: Path) -> None:
    output = explore(server(tmp_path, "transfer"), 1, "--jobs=1")
    (experiment, *_), (accept, *_) = re.findall(r"--replay (\w+)", output), re.findall("accept = .*", output)
    assert "1 finding from 0 races and 1 fault" in explore(server(tmp_path, "transfer"), 1, "--replay", experiment)
    assert "1 accepted" in explore(server(tmp_path, "transfer", SERIAL + accept), 0, "--replay", experiment)


def test_a_check_judges_ignored_data_after_the_setup(tmp_path: Path) -> None:
    keys = """retry = true\nignore = ['count']\nsetup = '@ call SET count $START'\nenv = {START = '7'}
        check = '@ expect count 7 2>/dev/null || @ expect count 8'"""
    assert "count is not 8" in explore(server(tmp_path, "count", SERIAL + keys), 1, "--jobs=1")


@pytest.mark.parametrize("handler", ["dawdle", "stall"])
def test_a_sleep_amid_the_work_is_measured(tmp_path: Path, handler: str) -> None:
    output = explore(worker(tmp_path, handler, "later = false\nraces = false"), 1, replay(REFUSAL, "redis SET done"))
    assert "missing Redis key done" in output


def test_a_script_gets_faults_whether_it_is_sent_as_text_or_as_hash(tmp_path: Path) -> None:
    assert "is 2, expected 1" in explore(server(tmp_path, "cached"), 1, "--jobs=1")


DROPPING_CONSUMER = """
import contextlib, os, runpy
from confluent_kafka import Consumer

transfer = runpy.run_path(os.environ["APP"])["transfer"]
servers = os.environ["KAFKA_BOOTSTRAP_SERVERS"]
consumer = Consumer({"bootstrap.servers": servers, "group.id": "bank", "auto.offset.reset": "earliest"})
consumer.subscribe(["transfers"])
while True:
    if consumer.poll(1):
        with contextlib.suppress(ConnectionError):
            transfer()
"""


@pytest.mark.skipif(not shutil.which("kcat"), reason="needs kcat: scripts/deps/install compat")
def test_the_restart_for_recovery_does_not_bring_back_a_dropped_record(tmp_path: Path) -> None:
    (tmp_path / "consumer.py").write_text(DROPPING_CONSUMER)
    scenario = tmp_path / "explore.toml"
    scenario.write_text(f"""{SERIAL}
        services = ["kafka", "redis"]
        topics = ["transfers"]
        apps.web = "python consumer.py"
        actions.go = "echo t1 | kcat -P -b $KAFKA_BOOTSTRAP_SERVERS -t transfers"
    """)
    assert "missing Redis key bob" in explore(scenario, 1, replay(LOST_RESPONSE, "redis SET alice"))


def test_a_rare_heartbeat_does_not_prevent_a_verdict(tmp_path: Path) -> None:
    output = explore(server(tmp_path, "beat"), 1, replay(LOST_RESPONSE, "redis SET alice"))
    assert "missing Redis key bob" in output
