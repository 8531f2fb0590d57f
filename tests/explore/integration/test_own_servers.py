"""No command reaches the developer's own servers, on any system. Without isolation, no command runs."""

import errno
import select
import socket
import sqlite3
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from tests.explore.support import systems
from tests.explore.support.scenarios import QUICK, environment, explore
from tests.support.databases import INSTALLED, path_with_postgres, why_no_mariadb, why_no_postgres
from tests.support.processes import ROOT

from quorate.explore.network.filtered import _Listener
from quorate.explore.network.port_table import PortTable

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("namespaces")]

APPS = ROOT / "tests/explore/support/usual_addresses"
COMMANDS = {
    "java": "java -Xshare:auto -XX:TieredStopAtLevel=1 -cp $BUILD App",
    "node": f"node {APPS}/app.js",
    "go": "$BUILD/app",
    "python": f"python {APPS}/app.py",
}
CONNECT = "python -c 'import socket, sys; sys.exit(socket.socket({}).connect_ex({}))'"
needs_databases = pytest.mark.skipif(bool(why_no_postgres() or why_no_mariadb()), reason="needs PostgreSQL and MariaDB")


def write(folder: Path, keys: str, schema: str = "exit 7") -> Path:
    """Write a scenario whose search ends with its ``schema``."""
    path = folder / "explore.toml"
    path.write_text(f'{QUICK}{keys}\nschema = """{schema} """\nactions.go = "true"\napps.web = "true $PORT"')
    if "compose" not in keys and "services" not in keys:
        path.write_text("services = ['redis']\n" + path.read_text())
    return path


def connect(address: object) -> str:
    family = "socket.AF_UNIX" if isinstance(address, str) else ""
    return CONNECT.format(family, repr(address).replace("'", '"'))


def search_beside_own_servers(
    folder: Path, user: str, languages: list[str], services: list[str], build: str, status: int, *options: str
) -> str:
    ports = [{"postgres": "5432", "mariadb": "3306", "redis": "6379"}[service] for service in services]
    post = "; ".join(f"urlopen('${language.upper()}/{language}', b'')" for language in languages)
    scenario = folder / "explore.toml"
    scenario.write_text(
        f"""{QUICK}
        services = {services}
        outside = ["reports.example.com:5432"]
        build = '''{build}'''
        traffic = '''python -c "from urllib.request import urlopen; {post}"'''
        env.HOSTS = "localhost 127.0.0.1 ::1 db db.example.com 192.168.7.7"
        env.PORTS = "{" ".join(ports)}"
        env.SOCKETS = "{" ".join(systems.SOCKETS)}"
        """
        + "".join(f"apps.{name} = {{ command = '{COMMANDS[name]}', port = 8080 }}\n" for name in languages)
    )
    connections = folder / "connections"
    system = (*systems.beside_own_servers(connections), *systems.USERS[user])
    path = f"{environment()['PATH']}:{path_with_postgres()}:{INSTALLED}/mariadb/bin"
    output = explore(scenario, status, *options, system=system, PATH=path)
    assert connections.read_text() == ""
    return output


@pytest.mark.parametrize("user", ["user with namespaces", "root without namespaces"])
def test_the_usual_addresses_lead_to_the_search(tmp_path: Path, user: str) -> None:
    addresses = [*(("127.0.0.1", port) for port in systems.PORTS), *systems.SOCKETS]
    build = " && ".join(f"! {connect(address)}" for address in addresses) + " "
    output = search_beside_own_servers(tmp_path, user, ["python"], ["redis"], build, 1, "--jobs=1")
    assert "python: value is 1, expected 2" in output


@pytest.mark.compat
@needs_databases
def test_the_usual_addresses_lead_to_the_search_in_each_language(tmp_path: Path) -> None:
    build = f"javac -d $BUILD {APPS}/App.java && CGO_ENABLED=0 go build -o $BUILD/app {APPS}/app.go"
    services = ["postgres", "mariadb", "redis"]
    output = search_beside_own_servers(
        tmp_path, "user without namespaces", [*COMMANDS], services, build, 0, "--init", "--yes"
    )
    assert "ok: 4 of 4 routes have written, in 4 requests" in output


def test_only_host_network_reaches_the_developers_servers(tmp_path: Path) -> None:
    scenario = write(tmp_path, "", f"{connect(('127.0.0.1', 6379))}; {connect(systems.SOCKETS[0])}; exit 7")
    connections = tmp_path / "connections"
    explore(scenario, 3, "--host-network", system=(*systems.beside_own_servers(connections), *systems.PLAIN_USER))
    assert len(connections.read_text().splitlines()) == 2


@pytest.mark.parametrize("build", ["", "build = 'touch ran'"], ids=["", "build"])
@pytest.mark.parametrize("options", [[], ["--init", "--yes"]], ids=["search", "init"])
def test_nothing_runs_without_isolation(tmp_path: Path, build: str, options: list[str]) -> None:
    scenario = write(tmp_path, build, "touch ran; exit 7")
    output = explore(scenario, 2, *options, system=systems.WITHOUT_ISOLATION)
    assert "another program already answers this process's system calls" in output
    assert "--host-network" in output
    assert not (tmp_path / "ran").exists()


def test_host_network_goes_on_without_isolation(tmp_path: Path) -> None:
    scenario = write(tmp_path, "build = 'true'")
    assert "schema exited with status 7" in explore(scenario, 3, "--host-network", system=systems.WITHOUT_ISOLATION)


@pytest.mark.parametrize(
    "keys", ["services = ['redis:{}']", "compose = 'compose.yaml'"], ids=["port of a service", "published port"]
)
def test_build_reaches_a_registry_but_no_server(tmp_path: Path, keys: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as own, socket.create_server(("127.0.0.1", 0)) as registry:
        port = own.getsockname()[1]
        (tmp_path / "compose.yaml").write_text(f"services: {{store: {{image: redis, ports: ['{port}:6379']}}}}")
        build = f"{connect(registry.getsockname())} && {connect(own.getsockname())}"
        output = explore(write(tmp_path, f'{keys.format(port)}\nbuild = """{build} """'), 3)
        assert select.select([own, registry], [], [], 0)[0] == [registry]
    assert f"build was not allowed to connect to 127.0.0.1:{port}" in output


@pytest.mark.usefixtures("each_isolation")
def test_a_unix_socket_must_be_in_outside(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (project := tmp_path / "p").mkdir()
    monkeypatch.chdir(tmp_path)
    # procfs lists the first two under the names that they were bound to, and the third has another name by now.
    names = [str(tmp_path / "absolute"), "relative", "moved", str(tmp_path / "allowed")]
    with ExitStack() as cleanup:
        listeners = [cleanup.enter_context(socket.create_server(name, family=socket.AF_UNIX)) for name in names]
        Path("moved").rename(project / "moved")
        (project / "link").symlink_to(names[0])
        refused = " && ".join(f"! {connect(name)}" for name in (names[0], "link", "../relative", "moved"))
        scenario = write(project, f"outside = ['{names[3]}']", f"{refused} && {connect(names[3])} && exit 7")
        assert "schema exited with status 7" in explore(scenario, 3, "--jobs=1")
        assert select.select(listeners, [], [], 0)[0] == listeners[3:]


@pytest.mark.usefixtures("each_isolation")
def test_sockets_behave_as_usual(tmp_path: Path) -> None:
    socket.create_server(str(tmp_path / "stale.sock"), family=socket.AF_UNIX).close()
    scenario = write(tmp_path, "", f"python {ROOT}/tests/explore/support/socket_probe.py")
    assert "schema exited with status 7" in explore(scenario, 3, "--jobs=1")


@pytest.mark.usefixtures("each_isolation")
def test_a_fake_is_reachable_but_reaches_no_own_server(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as own:
        fake = f"{connect(own.getsockname())}; exec python -m http.server --bind 127.0.0.1 $PORT"
        get = "python -c 'import sys, urllib.request as r; r.urlopen(sys.argv[1])' $HTTP_URL/explore.toml"
        scenario = write(tmp_path, f'http.fake = """{fake}"""', f"{get} && exit 7")
        assert "schema exited with status 7" in explore(scenario, 3, "--jobs=1")
        assert select.select([own], [], [], 0)[0] == []


def with_file(name: str, path: Path, text: str) -> tuple[str, ...]:
    """Return the prefix of a system without namespaces, on which the file ``name`` has another text."""
    path.write_text(text)
    mount = "--mount", "sh", "-c", f'mount --bind "$0" {name} && exec "$@"', str(path)
    return *systems.ROOT_USER, *mount, *systems.USERS["user without namespaces"]


@pytest.mark.parametrize(
    ("keys", "error"),
    [
        ("compose = 'compose.yaml'", "/etc/hosts lists cache"),
        ("outside = ['cache:6379']", "port 6379 leads to one of the search's own servers"),
    ],
)
def test_the_filter_stops_if_the_hosts_file_merges_two_servers(tmp_path: Path, keys: str, error: str) -> None:
    (tmp_path / "compose.yaml").write_text("services: {cache: {image: redis}, queue: {image: redis}}")
    system = with_file("/etc/hosts", tmp_path / "hosts", "127.0.0.1 localhost cache queue\n")
    assert error in explore(write(tmp_path, keys), 2, "--jobs=1", system=system)


@pytest.mark.parametrize("options", ["", "options ndots:5"])
def test_a_search_domain_does_not_hide_a_name_under_the_filter(tmp_path: Path, options: str) -> None:
    (tmp_path / "compose.yaml").write_text("services: {cache: {image: redis}, a.queue: {image: redis}}")
    system = with_file("/etc/resolv.conf", tmp_path / "resolv.conf", f"search corp.test\n{options}\n")
    schema = 'from redis import Redis; Redis("a.queue").set("a", 1); exit(7 + Redis("cache").dbsize())'
    scenario = write(tmp_path, "compose = 'compose.yaml'", f"python -c '{schema}'")
    assert "schema exited with status 7" in explore(scenario, 3, "--jobs=1", system=system)


def test_build_does_not_take_a_refused_socket_for_stale(tmp_path: Path) -> None:
    with socket.create_server(str(tmp_path / "own"), family=socket.AF_UNIX):
        output = explore(write(tmp_path, f'build = """{connect("own")} """'), 3)
    assert f"build exited with status {errno.EACCES}" in output


def test_other_users_cannot_log_in_through_the_filters_ports() -> None:
    ports = PortTable()
    with (
        closing(ports),
        _Listener(ports, "", 5432) as listener,
        socket.create_connection(socket.socket.getsockname(listener)) as stranger,
        socket.socket() as app,
    ):
        ports.connect(app, "127.0.0.1", 5432)
        accepted, client = listener.accept()
        accepted.close()
        assert client == app.getsockname()
        assert stranger.recv(1) == b""


@pytest.mark.usefixtures("each_isolation")
def test_no_command_changes_a_sqlite_file(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "own.db")) as own:
        own.execute("create table notes (text)")
    before = (tmp_path / "own.db").read_bytes()
    drop = 'python -c \'import sqlite3; sqlite3.connect("own.db").execute("drop table notes")\''
    changes = f"{drop}; rm -f own.db; mv own.db other; touch new; mv new own.db; true | tee own.db; echo x >>own.db"
    output = explore(write(tmp_path, f'build = """{changes}; true"""', f"{changes}; exit 7"), 3)
    assert "own.db is read-only" in output
    assert (tmp_path / "own.db").read_bytes() == before
