"""A request for MySQL never gets MariaDB, unless MariaDB has written the data."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support import databases
from tests.support.limits import TIMEOUT_S

from quorate.cluster.services import mysql
from quorate.errors import UsageError
from quorate.explore.init import downloads
from quorate.testing import Cluster

pytestmark = pytest.mark.slow

QUORATE = ("-m", "quorate")
FILES = {
    "compose.yaml": "services: {db: {image: mysql, environment: {MYSQL_ROOT_PASSWORD: root, MYSQL_DATABASE: shop}}}",
    "explore.toml": "services = ['mysql']\napps.web = 'true $PORT'\nactions.go = 'true'",
    "compose.toml": "compose = 'compose.yaml'\napps.web = 'true $PORT'\nactions.go = 'true'",
    "test_fixture.py": "def test(mysql): pass",
    "query.py": """
import os, sys, pymysql
names = {"host": "HOST", "user": "USER", "password": "PWD", "database": "DATABASE"}
login = {key: os.environ[f"MYSQL_{name}"] for key, name in names.items()}
cursor = pymysql.connect(port=int(os.environ["MYSQL_PORT"]), **login).cursor()
cursor.execute(sys.argv[1])
print(*cursor)
""",
}
REQUESTS = {
    "up": (*QUORATE, "up", "--services=mysql", "--data-dir=data"),
    "run": (*QUORATE, "run", "--services=mysql", "--", "sh", "-c", ""),
    "run with compose": (*QUORATE, "run", "--compose=compose.yaml", "--", "sh", "-c", ""),
    "explore": (*QUORATE, "explore"),
    "explore with compose": (*QUORATE, "explore", "compose.toml"),
    "init": (*QUORATE, "explore", "--init", "--yes"),
    "fixture": ("-m", "pytest", "test_fixture.py"),
    "Cluster": ("-c", "from quorate.testing import Cluster; Cluster(mysql=1).start()"),
}


@pytest.fixture(autouse=True)
def only_mariadb(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if reason := databases.why_no_mariadb():
        pytest.skip(reason)
    server = os.path.dirname(databases.MariaDB.program("mariadbd"))
    monkeypatch.setenv("PATH", os.pathsep.join([server, os.defpath]))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path)
    for name, text in FILES.items():
        Path(name).write_text(text)
    if any(map(shutil.which, ("micromamba", "mamba", "conda"))) or not downloads.missing("mysql", wants_mariadb=False):
        pytest.skip("the system has MySQL, or could download it")


def python(*arguments: str) -> tuple[int, str]:
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, timeout=4 * TIMEOUT_S)
    return done.returncode, done.stderr + done.stdout


@pytest.mark.parametrize("name", REQUESTS)
def test_a_missing_mysql_is_refused(name: str) -> None:
    status, output = python(*REQUESTS[name])
    assert status, output
    for part in "MySQL was not found", "`quorate explore --init` downloads it", "replace mysql with mariadb":
        assert part in output
    assert not Path("cache/quorate/mariadb").exists()


@pytest.mark.parametrize("option", ["--services=mysql", "--compose=compose.yaml"])
def test_the_data_of_mariadb_opens_under_the_name_mysql(option: str) -> None:
    def query(option: str, text: str) -> str:
        status, output = python(*QUORATE, "run", option, "--data-dir=data", "--", sys.executable, "query.py", text)
        assert status == 0, output
        return output

    # The files in a data folder do not depend on the name under which MariaDB was started.
    Path("compose.yaml").write_text(FILES["compose.yaml"].replace("mysql", "mariadb"))
    assert "in place of" not in query(option.replace("mysql", "mariadb"), "create table t as select 42 n")
    Path("compose.yaml").write_text(FILES["compose.yaml"])
    output = query(option, "select n from t")
    assert "(42,)" in output
    assert output.count("warning: MariaDB runs in place of MySQL, because it wrote") == 1


def test_a_cluster_warns_if_its_data_needs_mariadb(tmp_path: Path) -> None:
    Cluster(mariadb=1, data_dir=tmp_path / "data").start().close()
    with (
        pytest.warns(UserWarning, match="^MariaDB runs in place of MySQL"),
        Cluster(mysql=1, data_dir=tmp_path / "data"),
    ):
        pass


def test_the_data_of_mysql_needs_mysql(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    with pytest.raises(UsageError, match=r"MySQL, which wrote .* was not found") as refusal:
        mysql.find(str(tmp_path))
    assert "with mariadb" not in str(refusal.value)
    with pytest.raises(UsageError, match="which MariaDB cannot read"):
        mysql.find(str(tmp_path), mariadb=True)


@pytest.mark.compat
def test_the_download_is_mysql_and_every_command_finds_it() -> None:
    if reason := databases.why_no_mysql():
        pytest.skip(reason)
    download = downloads.missing("mysql", wants_mariadb=False)
    assert download is not None
    assert download.name == "MySQL"
    Path("cache/quorate/mysql").mkdir(parents=True)
    Path("cache/quorate/mysql/bin").symlink_to(databases.INSTALLED / databases.MYSQL_LTS / "bin")
    _, output = python(*QUORATE, "run", "--services=mysql", "--", sys.executable, "query.py", "select version()")
    assert output.startswith("('8.4."), output
