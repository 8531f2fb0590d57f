"""MySQL and MariaDB as members of a cluster, and their images."""

import gzip
import os
import subprocess
import sys
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pymysql
import pytest
from tests.support import databases
from tests.support.limits import TIMEOUT_S

from quorate.cluster.compose.composition import Composition
from quorate.cluster.compose.files import Permission
from quorate.cluster.databases.mysql_script import statements
from quorate.cluster.inspection.errors import InspectionError
from quorate.cluster.inspection.mysql import check_writable, session
from quorate.errors import ConfigError, UsageError
from quorate.testing import Cluster, ClusterError, MariaDb, MySql, MySqlService
from quorate.testing.fixture_clusters import FixtureClusters
from quorate.testing.frameworks import framework_variables
from quorate.testing.specs import SPECS, spec_of

pytestmark = pytest.mark.slow


@pytest.fixture(params=["mariadb", pytest.param("mysql", marks=pytest.mark.compat)])
def product(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    if reason := databases.why_no_mariadb() if request.param == "mariadb" else databases.why_no_mysql():
        pytest.skip(reason)
    folder = databases.INSTALLED / ("mariadb" if request.param == "mariadb" else databases.MYSQL_LTS)
    monkeypatch.setenv("PATH", str(folder / "bin"), prepend=os.pathsep)
    return str(request.param)


def query(url: str, *texts: str) -> list[object]:
    """Return the values of the last statement."""
    parts = urlsplit(url)
    with pymysql.connect(
        host=parts.hostname,
        port=parts.port or 0,
        user=parts.username,
        password=unquote(parts.password or ""),
        database=parts.path[1:] or None,
        autocommit=True,
    ) as connection:
        cursor = connection.cursor()
        for text in texts:
            cursor.execute(text)
        return [value for row in cursor for value in row]


def compose(folder: Path, image: str, command: str, *permissions: Permission) -> Composition:
    (folder / "compose.yaml").write_text(f"""
services:
  db:
    image: {image}
    command: {command}
    environment: {{MYSQL_ROOT_PASSWORD: root, MYSQL_DATABASE: my_shop, MYSQL_USER: app, MYSQL_PASSWORD: "it's"}}
    volumes: [".:/docker-entrypoint-initdb.d", ".:/etc/mysql/conf.d"]
""")
    return Composition([folder / "compose.yaml"], permissions, [], ())


def check_upstream(server: MySqlService) -> None:
    quorate = [sys.executable, "-m", "quorate"]
    script = 'echo "$SPRING_DATASOURCE_URL"; "$@" status'
    command = [*quorate, "run", f"--upstream=mysql={server.addresses[0]}", "--", "sh", "-c", script, "sh", *quorate]
    output = subprocess.check_output(command, env={**os.environ, **server.env()}, text=True, timeout=TIMEOUT_S)
    assert output.startswith("jdbc:mysql://127.0.0.1:")
    assert server.addresses[0] not in output.splitlines()[0]
    assert "primary" in output


def check_blocked_writes(server: MySqlService, product: str) -> None:
    variables = server.env()
    login = {"user": variables["MYSQL_USER"], "password": variables["MYSQL_PWD"], "database": ""}
    mode = "tx_read_only" if product == "mariadb" else "transaction_read_only"
    with session(server.addresses[0], login, TIMEOUT_S) as cursor:
        for block, unblock in (
            (f"set global {mode} = 1", f"set global {mode} = 0"),
            ("flush tables with read lock", "unlock tables"),
        ):
            cursor.execute(block)
            with pytest.raises(InspectionError):
                check_writable(server.addresses[0], login, 3)
            cursor.execute(unblock)
            check_writable(server.addresses[0], login, TIMEOUT_S)


def test_the_next_test_gets_an_empty_database_whose_commits_survive_a_crash(product: str) -> None:
    clusters = FixtureClusters()
    lease = clusters.acquire(spec_of(product, 1))
    try:
        server = lease.cluster.mysql
        assert ("MariaDB" in str(query(server.url, "select version()"))) == (product == "mariadb")
        prepared = ["xa start 'a', x'ff'", "insert into t values (1)", "xa end 'a', x'ff'", "xa prepare 'a', x'ff'"]
        query(server.url, "create database other", "create table t (n int)", *prepared)
        server.reset()
        clusters.release(lease)
        lease = clusters.acquire(lease.spec)
        assert lease.cluster.mysql is server
        query(server.url, "create database other", "create table t (n int)", "insert into t values (2)")
        member = server.leader
        member.kill()
        member.start()
        assert query(server.url, "select n from t") == [2]
        with pytest.raises(pymysql.OperationalError, match="Access denied"):
            query(f"mysql://root@{server.addresses[0]}")
        check_upstream(server)
        check_blocked_writes(server, product)
    finally:
        lease.cluster.close()
        clusters.close()


def test_a_server_starts_in_a_tmpdir_with_a_colon(product: str, tmp_path: Path) -> None:
    (folder := tmp_path / "a:b c").mkdir()
    variables = {**os.environ, "TMPDIR": str(folder), "XDG_CACHE_HOME": str(tmp_path)}
    command = [sys.executable, "-m", "quorate", "run", f"--services={product}", "--", "true"]
    subprocess.run(command, env=variables, check=True, timeout=4 * TIMEOUT_S)


def test_an_unknown_setting_is_refused(product: str) -> None:
    with pytest.raises((ClusterError, UsageError), match="unknown variable 'colour=red'"):
        Cluster(**SPECS[product](config={"colour": "red"}).argument).start()


def test_an_image_has_its_users_settings_and_init_files(product: str, tmp_path: Path) -> None:
    trigger = "create trigger twice before insert on t for each row begin set new.n = 2 * new.n; end"
    (tmp_path / "1.sql").write_text(f"create table t (n int, b blob);\nDELIMITER //\n{trigger}//\n")
    (tmp_path / "2.sql.gz").write_bytes(gzip.compress(b"insert into t values (1, _binary'\xff;%')"))
    (tmp_path / "3.sh").write_text('mysql -uroot -p"$MYSQL_ROOT_PASSWORD" -e "create database other"\n')
    (tmp_path / "my.cnf").write_text("[mysqld]\nmax-connections = 77 # a comment\n[client]\nmax-connections=1\n")
    options = "--default-authentication-plugin=mysql_native_password --wait-timeout 99 --innodb-gone=1"
    composition = compose(tmp_path, product, options, Permission.PROGRAMS)
    assert "innodb_gone has no effect" in "".join(composition.report)
    with Cluster._of(composition) as cluster:
        server = cluster.mysql
        found = query(server.url, "select n, b, current_user(), @@max_connections, @@wait_timeout from t")
        assert found == [2, b"\xff;%", "app@%", 77, 99]
        plugins = query(server.admin_url(), "use other", "select distinct plugin from mysql.user where host = '%'")
        assert plugins == ["mysql_native_password"]
        assert query(f"mysql://root:root@{server.addresses[0]}", "select 1") == [1]
        query(server.url, "update t set n = 3")
        cluster.reset()
        assert query(server.url, "select n from t") == [2]


@pytest.mark.parametrize("product", ["mariadb"], indirect=True)
def test_a_failed_init_file_is_reported_with_its_line(product: str, tmp_path: Path) -> None:
    (tmp_path / "1.sql").write_text("select 1;\n-- a comment\nselect * from missing;")
    with pytest.raises((ClusterError, UsageError), match=r"1\.sql:3: Table 'my_shop.missing'"):
        Cluster._of(compose(tmp_path, product, "mariadbd", Permission.PROGRAMS)).start()


def test_init_files_and_unknown_settings_need_a_permission(tmp_path: Path) -> None:
    for option in ("--plugin-load=example", "--log-bin=../log"):
        with pytest.raises(ConfigError, match="is not known to be safe"):
            compose(tmp_path, "mysql", option)
    (tmp_path / "1.sql").write_text("select 1")
    with pytest.raises(ConfigError, match="--compose-allow programs"):
        compose(tmp_path, "mysql", "mysqld")


@pytest.mark.parametrize("product", ["mariadb"], indirect=True)
def test_a_value_stays_one_word_and_a_name_one_line(product: str, tmp_path: Path) -> None:
    compose(tmp_path, product, "mysqld")
    file = tmp_path / "compose.yaml"
    file.write_text(file.read_text().replace("my_shop", r'"my\nshop"'))
    with pytest.raises(ConfigError, match="without control characters"):
        Composition([file])
    (tmp_path / "my.cnf").write_text("[mysqld]\nsql_mode = ANSI, TRADITIONAL\ninnodb_page_size = two words\n")
    with pytest.raises(ConfigError, match="innodb_page_size is not known to be safe"):
        compose(tmp_path, product, "mysqld")


@pytest.mark.parametrize("prefix", ["PG", "MYSQL_"])
def test_the_name_of_a_database_adds_no_option_to_a_url(prefix: str) -> None:
    variables = {prefix + name: "1" for name in ("HOST", "PORT", "TCP_PORT", "USER", "PASSWORD", "PWD")}
    assert ":1/a%3Fb" in framework_variables(variables | {f"{prefix}DATABASE": "a?b"})["SPRING_DATASOURCE_URL"]


def test_a_script_is_split_as_by_the_client() -> None:
    script = "# it's\nuse shop\n/*!40101 set a=1 */;; select ';\\'', `;`, 1--1 /* ; */;\ndelimiter $$\na; b$$ -- end"
    expected = ["use shop", "/*!40101 set a=1 */", "select ';\\'', `;`, 1--1 /* ; */", "a; b"]
    assert [text for _, text in statements(script)] == expected


def test_a_reset_restores_the_schema(product: str, tmp_path: Path) -> None:
    file = tmp_path / "schema.sql"
    file.write_text("create table wallet (n int);\ninsert into wallet values (5); create user shop; create role r;")
    with Cluster(**(MySql if product == "mysql" else MariaDb)(schema=file).argument) as cluster:
        for _ in range(2):
            assert query(cluster.mysql.url, "update wallet set n = n + 1", "select n from wallet") == [6]
            cluster.reset()
        file.write_text("\nnonsense;\n")
        with pytest.raises(ClusterError, match=r"schema\.sql:2: .*syntax"):
            cluster.reset()
