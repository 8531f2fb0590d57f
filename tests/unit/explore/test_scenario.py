"""The scenario file, and the plan."""

import re
from pathlib import Path

import pytest

from quorate.errors import UsageError
from quorate.explore.plan import Kind, Point, Step, experiments, without_final_reads
from quorate.explore.scenario import TEMPLATE, load

pytestmark = pytest.mark.slow

VALID = {"services": "['redis']", "apps": "{web = 'serve $PORT'}", "actions": "{pay = 'true'}"}


def test_every_line_of_the_template_is_valid(tmp_path: Path) -> None:
    path = tmp_path / "shop.toml"
    path.write_text(re.sub(r'(?m)^# (?!compose)(?=\w+ = |\[|")', "", TEMPLATE).replace('"postgres"', '"kafka"'))
    scenario = load(path)
    assert scenario.topics == {"orders": 1, "payments": 3}
    assert [app.is_server for app in scenario.apps] == [True, True, False]
    assert scenario.routes[0].status == 201


@pytest.mark.parametrize(
    ("key", "value", "message"),
    [
        ("service", "1", "service: unknown key, expected services"),
        ("services", "['mysql']", "services: expected some of postgres,"),
        ("services", "'redis'", "services: expected a list of strings"),
        ("topics", "['a']", "services: expected kafka"),
        ("quiet", "nan", "quiet: expected a positive number"),
        ("races", "1", "races: expected true or false"),
        ("retry", "['pya']", "retry: expected some of pay, found 'pya'"),
        ("apps", "{}", "apps: expected a table with at least one line"),
        ("apps", "{path = 'x $PORT'}", "apps.path: expected a name that does not replace $PATH"),
        ("actions", "{accept = ['x']}", "actions.accept: expected this key above the first table"),
        ("env", "{DEBUG = 1}", "env.DEBUG: expected a string"),
        ("http", "{'POST /a' = {status = 7}}", "http.POST /a.status: expected a number from 200"),
        ("quiet", "", "expected a scenario in TOML"),
    ],
)
def test_a_mistake_names_its_key(tmp_path: Path, key: str, value: str, message: str) -> None:
    path = tmp_path / "shop.toml"
    path.write_text("".join(f"{name} = {text}\n" for name, text in (VALID | {key: value}).items()))
    with pytest.raises(UsageError, match=re.escape(f"{path}: {message}")):
        load(path)


def test_a_point_keeps_its_script_but_no_generated_name() -> None:
    names = {"key": ["job:17", "job:a3f9"], "script": ["9f2c"], "client": ["me"]}
    assert str(Point.of("worker", "redis", "EVAL", names)) == "worker: redis EVAL job:* 9f2c"


def test_a_poll_gets_faults_only_at_its_response_and_a_guard_only_races() -> None:
    point = Point("worker", "redis", "LPOP", "jobs")
    polls = experiments({"go": [Step(point, 1, is_effect=True, is_poll=True)]}, ["go"], [])
    assert [one.kind for one in polls] == [Kind.LOST_RESPONSE, Kind.RACE, Kind.KILL_AFTER]
    assert all(one.at_response for one in polls)
    guards = experiments({"go": [Step(point, 1, is_effect=False, is_poll=False)]}, ["go"], ["worker"])
    assert [(one.kind, one.rival) for one in guards] == [(Kind.RACE, "go"), (Kind.RACE, "")]


def test_a_read_only_transaction_gets_races_only_before_an_effect() -> None:
    read = Step(Point("web", "postgres", "COMMIT", ""), 1, is_effect=False, is_poll=False)
    save = Step(Point("web", "postgres", "COMMIT", "owners"), 1, is_effect=True, is_poll=False)
    assert without_final_reads([read, save, read._replace(occurrence=2)]) == [read, save]
    assert without_final_reads([read]) == []
