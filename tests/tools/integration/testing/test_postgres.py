"""PostgreSQL as a member of a cluster, and the fixtures ``postgres`` and ``redis``."""

import gzip
import json
import os
import subprocess
import sys
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import httpx
import psutil
import psycopg
import pytest
from redis import Redis
from tests.support import databases
from tests.support.console import Ui
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, wait_until

from quorate.cli.main import main
from quorate.cluster.data_dir import MARKER, DataFolder
from quorate.cluster.description import Site
from quorate.cluster.member import MemberSpec
from quorate.cluster.services.postgres import Database, find
from quorate.cluster.services.postgres import member as postgres_member
from quorate.errors import UsageError
from quorate.testing import Cluster, ClusterError, Postgres, PostgresService, RedisService
from quorate.testing.fixture_clusters import FixtureClusters

pytestmark = pytest.mark.slow
QUORATE = [sys.executable, "-m", "quorate"]


@pytest.fixture(autouse=True)
def installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if reason := databases.why_no_postgres():
        pytest.skip(reason)
    monkeypatch.setenv("PATH", databases.path_with_postgres())
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


def query(server: PostgresService, statement: str) -> list[object]:
    with psycopg.connect(server.url, autocommit=True) as connection:
        cursor = connection.execute(statement.encode())
        return [row[0] for row in cursor] if cursor.description else []


def states(processes: list[psutil.Process]) -> set[str]:
    found: set[str] = set()
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            found.add(process.status())
    return found - {psutil.STATUS_ZOMBIE}


def test_the_redis_fixture_has_one_server(redis: RedisService) -> None:
    ((host, port),) = redis.hosts
    with Redis(host, port) as client:
        assert client.incr("visits") == 1


def test_a_prepared_transaction_survives_faults(postgres: PostgresService) -> None:
    member = postgres.leader
    query(postgres, "begin; create table orders as select 7; prepare transaction 'order'")
    with closing(psycopg.connect(postgres.url)):
        member.pause()
        processes = psutil.Process(member.pid).children(recursive=True)
        wait_until(lambda: states(processes) == {psutil.STATUS_STOPPED}, TIMEOUT_S, "the pause of all processes")
        member.kill()
        assert not states(processes)
    member.start()
    assert "automatic recovery" in Path(member.log).read_text()
    member.pause()
    member.resume()
    with closing(psycopg.connect(postgres.url)):
        member.stop()
    member.start()
    query(postgres, "commit prepared 'order'")
    assert query(postgres, "table orders") == [7]
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(postgres.url, password="postgres")


def test_a_later_test_gets_an_empty_database() -> None:
    with closing(FixtureClusters()) as clusters:
        first = clusters.acquire(Postgres())
        server = first.cluster.postgres
        query(server, "create table orders (id int)")
        query(server, "create database other")
        query(server, "begin; insert into orders values (1); prepare transaction 'it''s'")
        clusters.release(first)
        wait_until(lambda: not server._has_clients(), TIMEOUT_S, "the end of the sessions")
        assert clusters.acquire(Postgres()) is first
        assert query(server, "select to_regclass('orders')") == [None]
        query(server, "create role shop")
        clusters.release(first)
        clusters.release(second := clusters.acquire(Postgres()))
        assert second is not first


def test_a_change_outside_the_databases_is_noticed(postgres: PostgresService) -> None:
    def has_changed(before: str) -> bool:
        return postgres._server_state() != before

    for statement in (
        "select pg_reload_conf()",  # A setting stays in effect after ALTER SYSTEM RESET, until the next reload.
        "select pg_replication_origin_create('shop')",
        "alter database template0 allow_connections true",
    ):
        before = postgres._server_state()
        query(postgres, statement)
        wait_until(partial(has_changed, before), TIMEOUT_S, f"the effect of {statement}")


def test_a_kept_folder_keeps_its_data_and_settings(tmp_path: Path) -> None:
    folder, member = tmp_path / "data", tmp_path / "data/postgres/1"
    with Cluster(kv=1, data_dir=folder):
        (member / "data.new").mkdir(parents=True)
        (member / "data.new/PG_VERSION").write_text("the remains of an interrupted initdb")
        (member / "password").write_text("chosen")
    config = {"work_mem": "7MB", "fsync": "off", "Restore-Command": "true"}
    with Cluster(postgres=Postgres(config=config), data_dir=folder) as cluster:
        assert "chosen" not in cluster.postgres.url
        query(cluster.postgres, "create table orders as select 7")
        query(cluster.postgres, "alter system set listen_addresses = '*'")
    with Cluster(postgres=1, data_dir=folder) as cluster:
        statements = ("table orders", "show work_mem", "show restore_command", "show listen_addresses")
        assert [query(cluster.postgres, each) for each in statements] == [[7], ["7MB"], ["true"], ["127.0.0.1"]]

        cluster.postgres.leader.pause()
        wrapper = psutil.Process(cluster.postgres[1].pid)
        processes = [wrapper, *wrapper.children(recursive=True)]
        psutil.Process(wrapper.ppid()).kill()
        wait_until(lambda: not states(processes), TIMEOUT_S, "the end of a paused server with its supervisor")
        cluster.close()
    (member / "data/PG_VERSION").write_text("7\n")
    with pytest.raises(UsageError, match=r"PostgreSQL 7, which wrote .* apt-get install postgresql"):
        find(str(member))


class Databases(NamedTuple):
    """Produces one server for each database."""

    databases: list[Database]
    services: tuple[str, ...] = ("postgres",)

    original_ports: tuple[int, ...] = ()

    def members(self, site: Site) -> list[MemberSpec]:
        return [
            postgres_member(number, site.folder("postgres", number), site.free_port(), database)
            for number, database in enumerate(self.databases, 7)
        ]


def test_servers_have_their_own_logins_and_init_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)  # The supervisor imports the producer.
    schema, rows = tmp_path / "schema.sql", tmp_path / "rows.sql.gz"
    schema.write_text("create table orders (id int);")
    rows.write_bytes(gzip.compress(b"copy orders from stdin;\n7\n\\.\n"))
    shop = Database("Shop", "it's @\\/", "my-shop", {"listen_addresses": "*"}, [str(schema), str(rows)])
    with Cluster._of(Databases([shop, Database()])) as cluster:
        statements = ("table orders", "show listen_addresses")
        assert [query(cluster.postgres, each) for each in statements] == [[7], ["127.0.0.1"]]
        for _ in range(2):
            with psycopg.connect(f"postgresql://postgres@{cluster.postgres[8].address}") as trusted:
                trusted.execute("create table once ()")
            cluster.reset()
    with pytest.raises(ClusterError, match=r'rows.sql.gz:1: ERROR: relation "orders" does not exist'):
        Cluster._of(Databases([Database(init_files=[str(rows)])])).start()


def test_the_console_shows_it(postgres: PostgresService) -> None:
    def shows(browser: httpx.Client, url: str) -> bool:
        return "postgres/1" in browser.get(url, headers={"Accept": "text/html"}).raise_for_status().text

    with (
        Ui("--data-dir", postgres._control.describe().data_dir, "--faults") as ui,
        httpx.Client(trust_env=False, follow_redirects=True, timeout=TIMEOUT_S) as browser,
    ):
        for url in (ui.printed, ui.printed.replace("/?", "/ui/faults?")):
            wait_until(partial(shows, browser, url), TIMEOUT_S, f"the member in {url}")


def test_status_tries_a_write(capsys: pytest.CaptureFixture[str]) -> None:
    def reports(text: str, timeout_s: float = TIMEOUT_S) -> bool:
        code = main(["status", f"--data-dir={cluster.data_dir}", f"--timeout={timeout_s}"])
        return code == 1 and text in capsys.readouterr().out

    def configure(change: str) -> None:
        query(cluster.postgres, f"alter system {change}")
        query(cluster.postgres, "select pg_reload_conf()")

    with Cluster(postgres=Postgres()) as cluster:
        assert not reports("")
        configure("set default_transaction_read_only = on")
        wait_until(partial(reports, "read-only transaction"), TIMEOUT_S, "the write is refused")
        configure("reset all")
        configure("set synchronous_standby_names = 'absent'")
        wait_until(partial(reports, "no response in 1 s", 1), TIMEOUT_S, "the commit waits")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root runs PostgreSQL under another account")
def test_data_that_was_given_to_root_is_served() -> None:
    with Cluster(postgres=Postgres()) as cluster:
        query(cluster.postgres, "create table kept as select 7")
        member = cluster.postgres.leader
        member.stop()
        subprocess.run(["chown", "-R", "0", cluster.data_dir], check=True)
        member.start()
        assert query(cluster.postgres, "table kept") == [7]


def test_a_command_gets_the_variables() -> None:
    script = 'psql -XAtc "select 41"; psql -XAtc "select 42" $DATABASE_URL; echo $SPRING_DATASOURCE_URL; "$@"'
    status = [*QUORATE, "status", "--json", "--wait=60"]
    command = [*QUORATE, "run", "--services=postgres", "--", "sh", "-ec", script, "sh", *status]
    lines = subprocess.check_output(command, env=os.environ | {"PGSERVICE": "other"}, text=True).splitlines()
    member = json.loads(lines.pop())
    assert lines == ["41", "42", f"jdbc:postgresql://{member['address']}/postgres"]
    assert (member["service"], member["role"]) == ("postgres", "primary")


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("--services=kv,postgres=3", "expected 1 member, found 3"),
        ("--nodes=3", "expected 1 member, found 3"),
        ("--bind=0.0.0.0", "listens only on 127.0.0.1"),
        ("--security=security.toml", "always has a generated password"),
        ("--set=postgres.Listen-Addresses=*", "manages this setting"),
        ("--set=postgres.work_men=1", "--set for postgres: "),
    ],
)
def test_an_impossible_option_is_refused(tmp_path: Path, option: str, message: str) -> None:
    (tmp_path / "security.toml").write_text("[postgres]\ntls = true\n")
    command = [*QUORATE, "up", "--data-dir=data", "--services=postgres", "--with-parent", option]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 2
    assert message in done.stderr


def test_other_clusters_have_no_trace_of_it(tmp_path: Path) -> None:
    folder = DataFolder(str(tmp_path))
    folder.choose_ports(1, None)
    folder.write()
    os.close(folder.lock)
    assert "postgres" not in (tmp_path / MARKER).read_text()
    assert not (tmp_path / "postgres").exists()
