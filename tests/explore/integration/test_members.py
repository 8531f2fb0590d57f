"""The search restores and compares every server and database, at the addresses that the application already has."""

import os
import shutil
from pathlib import Path

import pytest
from tests.explore.support import scenarios
from tests.explore.support.scenarios import QUICK, explore, http_server, replay
from tests.support import macos
from tests.support.processes import free_ports

from quorate.explore.experiments.race import PAUSE

pytestmark = pytest.mark.slow


def with_compose(folder: Path, services: str, keys: str = "") -> Path:
    (folder / "compose.yaml").write_text(f"services: {{{services}}}\n")
    scenario = http_server(folder, "count", QUICK + keys)
    scenario.write_text(scenario.read_text().replace("services = ['redis']", "compose = 'compose.yaml'"))
    return scenario


@pytest.mark.usefixtures("each_isolation")
def test_race_in_a_second_redis_is_found_through_its_published_port(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    services = f"cache: {{image: redis}}, store: {{image: redis, ports: ['{port}:6379']}}"
    scenario = with_compose(tmp_path, services, f"[env]\nREDIS_HOSTS = '127.0.0.1:{port}'")
    output = explore(scenario, 1, replay(PAUSE, "redis SET count", competitor="go"), "--jobs=2")
    assert "store/count: value is 1, expected 2" in output
    assert "second web -> redis" in output


def test_second_cluster_is_refused(tmp_path: Path) -> None:
    scenario = with_compose(tmp_path, "one: {image: zookeeper}, two: {image: zookeeper}")
    assert "one and two are in different clusters of zookeeper" in explore(scenario, 2)


@pytest.mark.parametrize(
    ("address", "options"), [("$QUORATE_STORE_HOST:$QUORATE_STORE_PORT", ["--host-network"]), ("store:6379", [])]
)
def test_name_and_variables_of_a_member_lead_through_the_proxy(
    tmp_path: Path, address: str, options: list[str]
) -> None:
    file = tmp_path / "other.yaml"
    file.write_text("services: {cache: {image: redis}, store: {image: redis}}")
    scenario = http_server(tmp_path, "count", f"{QUICK}[env]\nREDIS_HOSTS = '{address}'")
    output = explore(scenario, 1, replay(PAUSE, "redis SET count", competitor="go"), f"--compose={file}", *options)
    assert "store/count: value is 1, expected 2" in output


def test_search_without_procfs_says_what_is_off(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shutil.copy(macos.__file__, tmp_path / "sitecustomize.py")
    monkeypatch.setattr(scenarios, "PACKAGES", os.pathsep.join([str(tmp_path), scenarios.environment()["PYTHONPATH"]]))
    (port,) = free_ports(1)
    scenario = with_compose(tmp_path, f"store: {{image: redis, command: --port {port}}}", "schema = 'false'\n")
    assert "pass --host-network" in explore(scenario, 2)
    output = explore(scenario, 3, "--host-network")
    assert "whether an app uses a server of your own" in output
    assert "use QUORATE_STORE_HOST and QUORATE_STORE_PORT" in output
