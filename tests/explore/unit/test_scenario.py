"""The scenario file."""

import re
from pathlib import Path

import pytest

from quorate.errors import UsageError
from quorate.explore.scenario import TEMPLATE, load

pytestmark = pytest.mark.slow

VALID = {"services": "['redis']", "apps": "{web = 'serve $PORT'}", "actions": "{pay = 'true'}"}


def write(folder: Path, **keys: str) -> Path:
    path = folder / "shop.toml"
    path.write_text("".join(f"{name} = {text}\n" for name, text in (VALID | keys).items()))
    return path


def test_every_line_of_the_template_is_valid(tmp_path: Path) -> None:
    path = tmp_path / "shop.toml"
    path.write_text(re.sub(r'(?m)^# (?!compose)(?=\w+ = |\[|")', "", TEMPLATE).replace('"postgres"', '"kafka"'))
    scenario = load(path)
    assert scenario.topics == {"orders": 1, "payments": 3}
    assert [app.is_web_app for app in scenario.apps] == [True, True, True, False]
    assert scenario.routes[0].status == 201


@pytest.mark.parametrize(
    ("key", "value", "message"),
    [
        ("service", "1", "service: unknown key, expected services"),
        ("services", "['mongodb']", "services: expected some of postgres,"),
        ("services", "'redis'", "services: expected a list of strings"),
        ("topics", "['a']", "services: expected kafka"),
        ("services", "['redis:0']", "services: expected some of postgres,"),
        ("outside", "['db:*']", "outside: expected a host and a port number"),
        ("apps", "{web = {command = 'x', port = true}}", "apps.web.port: expected the number of the port"),
        ("login", "'true'", "openapi: expected a value, because login has no effect"),
        ("quiet", "nan", "quiet: expected a positive number"),
        ("one_copy", "['wbe']", "one_copy: expected some of web, found 'wbe'"),
        ("later", "0", "later: expected true, false, or a number of seconds"),
        ("replicas", "['localhost']", "replicas: expected a host such as"),
        ("unordered", "['hook']", "unordered: expected"),
        ("later", "'1h'", "later: expected true, false, or a number of seconds"),
        ("later", "9999999999", "later: expected true, false, or a number of seconds"),
        ("races", "1", "races: expected true or false"),
        ("retry", "['pya']", "retry: expected some of pay, found 'pya'"),
        ("actions", "{}", "traffic: expected a command that sends requests to $WEB"),
        ("skip", "['POST /a']", "skip: expected routes of the traffic"),
        ("apps", "{}", "apps: expected a table with at least one line"),
        ("apps", "{path = 'x $PORT'}", "apps.path: expected a name that does not replace $PATH"),
        ("actions", "{accept = ['x']}", "actions.accept: expected this key above the first table"),
        ("env", "{DEBUG = 1}", "env.DEBUG: expected a string"),
        ("http", "{'POST /a' = {status = 7}}", "http.POST /a.status: expected a number from 200"),
        ("quiet", "", "invalid TOML"),
    ],
)
def test_a_mistake_names_its_key(tmp_path: Path, key: str, value: str, message: str) -> None:
    path = write(tmp_path, **{key: value})
    with pytest.raises(UsageError, match=re.escape(f"{path}: {message}")):
        load(path)


@pytest.mark.parametrize(("value", "names"), [("true", ["web", "beat"]), ("false", []), ("['beat']", ["beat"])])
def test_one_copy_selects_apps(tmp_path: Path, value: str, names: list[str]) -> None:
    scenario = load(write(tmp_path, apps="{web = 'serve $PORT', beat = 'beat'}", one_copy=value))
    assert [app.name for app in scenario.apps if app.one_copy] == names


@pytest.mark.parametrize(("value", "seconds"), [("true", 25 * 3600), ("false", 0), ("1", 1)])
def test_later_is_a_flag_or_seconds(tmp_path: Path, value: str, seconds: int) -> None:
    assert load(write(tmp_path, later=value)).later == seconds
