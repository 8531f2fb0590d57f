"""An application keeps its own settings, and cannot reach the developer's servers."""

import select
import socket
from pathlib import Path

import pytest
from tests.explore.support.scenarios import QUICK, environment, explore
from tests.support.databases import INSTALLED, path_with_postgres, why_no_mariadb, why_no_postgres
from tests.support.processes import ROOT, free_ports

pytestmark = pytest.mark.slow

POST = "python -c \\\"from urllib.request import urlopen; urlopen('{}', b'')\\\""


def write(folder: Path, text: str) -> Path:
    path = folder / "explore.toml"
    path.write_text(QUICK + text.replace("@", f"python {ROOT}/tests/explore/support/own_settings_app.py"))
    return path


@pytest.mark.usefixtures("each_isolation")
def test_two_copies_share_a_fixed_port_that_the_developer_uses_too(tmp_path: Path) -> None:
    # In a copy's namespace, the kernel could give an ephemeral port to the search's listener for mail or for HTTP.
    port, other_port = free_ports(2)
    with socket.create_server(("127.0.0.1", port)) as own, socket.create_server(("127.0.0.1", other_port)) as other:
        scenario = write(
            tmp_path,
            f"""services = ["redis"]
            traffic = "{POST.format(f"http://localhost:{port}/count")}"
            apps.web = {{ command = "@ serve {port} localhost:{other_port}", port = {port} }}""",
        )
        output = explore(scenario, 1, "--jobs=2")
        assert select.select([own, other], [], [], 0)[0] == []
    assert "count: value is 1, expected 2" in output
    assert "second web -> redis" in output


@pytest.mark.usefixtures("each_isolation")
def test_outside_and_the_ports_of_other_apps_are_reachable(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0), backlog=1000) as own:
        port = own.getsockname()[1]
        scenario = write(
            tmp_path,
            f"""services = ["redis"]
            races = false
            outside = ["localhost:{port}"]
            actions.go = "{POST.format("http://127.0.0.1:7001/count")}"
            apps.worker = "@ serve 7001 localhost:{port}" """,
        )
        explore(scenario, 0, "--jobs=1")
        assert select.select([own], [], [], 0)[0] == [own]


@pytest.mark.skipif(bool(why_no_postgres() or why_no_mariadb()), reason="needs PostgreSQL and MariaDB")
@pytest.mark.usefixtures("each_isolation")
def test_any_login_is_accepted_at_any_host(tmp_path: Path) -> None:
    scenario = write(
        tmp_path,
        """services = ["postgres", "mariadb:3307", "redis"]
        schema = "@ probe && exit 5"
        actions.go = "true"
        apps.web = "@ serve $PORT" """,
    )
    output = explore(
        scenario, 3, "--jobs=1", PATH=f"{environment()['PATH']}:{path_with_postgres()}:{INSTALLED}/mariadb/bin"
    )
    assert output.count("shop shop-dev shop-dev shop-dev True True True") == 3, output


def test_reset_reaches_the_developers_server_but_schema_does_not(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as own:
        connect = f'python -c "import socket; socket.create_connection({own.getsockname()})"'
        keys = f"services = ['redis']\nbuild = 'test -z $DATABASE_URL'\nschema = '''{connect}'''\n"
        scenario = write(tmp_path, keys + "actions.go = 'true'\napps.web = '@ serve $PORT'")
        output = explore(scenario, 3, f"--reset={connect}", DATABASE_URL="postgresql://localhost/own")
    assert "schema exited with status 1" in output


def test_a_fixed_port_on_the_host_network_must_be_free_and_has_one_copy(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as own:
        port = own.getsockname()[1]
        keys = f'services = ["redis"]\nactions.go = "true"\napps.web = {{ command = "true", port = {port} }}'
        assert "only one job is possible" in explore(write(tmp_path, keys), 2, "--host-network", "--jobs=2")
        assert f"apps.web: port {port}: " in explore(write(tmp_path, keys), 2, "--host-network")
