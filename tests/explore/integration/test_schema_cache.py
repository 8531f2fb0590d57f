"""A slow ``schema`` runs once, and its result is reused only while that makes no difference."""

from pathlib import Path

import pytest
from tests.explore.support.scenarios import SERIAL, explore, replay
from tests.support.databases import why_no_mariadb, why_no_postgres

from quorate.explore.experiments.failed_request import REFUSAL

pytestmark = [
    pytest.mark.compat,
    pytest.mark.skipif(bool(why_no_postgres() or why_no_mariadb()), reason="needs PostgreSQL and MariaDB"),
]

PROGRAM = """
import os, sys, time, urllib.parse, redis
url = urllib.parse.urlsplit(os.environ["DATABASE_URL"])
if url.scheme == "mysql":
    import pymysql
    db = pymysql.connect(host=url.hostname, port=url.port, user=url.username, password=url.password,
                         database=url.path[1:], autocommit=True).cursor()
else:
    import psycopg
    db = psycopg.connect(url.geturl(), autocommit=True).cursor()
keys = redis.from_url(os.environ["REDIS_URL"])
if sys.argv[1] == "schema":
    print(file=open(os.environ["RUNS"], "a"))
    db.execute("create table counts (id int primary key, n int, note text)")
    db.execute("insert into counts values (1, 0, '')")
    keys.set("step", 1)
    exec(os.environ.get("ALSO", ""))
    time.sleep(2.1)
else:
    from http.server import BaseHTTPRequestHandler, HTTPServer
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            db.execute("select n from counts")
            keys.set("total", db.fetchone()[0] + int(keys.get("step")))
            self.send_response(200)
            self.end_headers()
    HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"""


def search(folder: Path, *options: str, database: str = "postgres", **variables: str) -> tuple[int, bool]:
    """Return how often ``schema`` has run so far, and whether the report says that it was reused."""
    project, runs = folder / "project", folder / "runs"
    if not project.exists():
        project.mkdir()
        (project / "app.py").write_text(PROGRAM)
    services = [database, "redis", *(["consul"] if "CONSUL" in variables.get("ALSO", "") else [])]
    (project / "explore.toml").write_text(
        f"services = {services}\n{SERIAL}schema = 'python app.py schema'\n"
        "apps.web = 'python app.py $PORT'\nactions.go = 'curl -fsS -XPOST $WEB'"
    )
    report = project / "report.json"
    variables |= {"RUNS": str(runs), "XDG_CACHE_HOME": str(folder / "cache")}
    fault = replay(REFUSAL, "redis SET total")
    output = explore(project / "explore.toml", 0, fault, f"--json={report}", *options, **variables)
    assert "1 passed" in output
    return len(runs.read_text()), "--rebuild-schema" in output


@pytest.mark.parametrize("database", ["postgres", pytest.param("mariadb", marks=pytest.mark.soak)])
def test_all_jobs_and_the_next_search_share_one_run(tmp_path: Path, database: str) -> None:
    assert search(tmp_path, "--jobs=2", database=database) == (1, False)
    assert search(tmp_path, "--jobs=1", database=database) == (1, True)


@pytest.mark.soak
def test_it_runs_again_after_any_change(tmp_path: Path) -> None:
    assert search(tmp_path, "--jobs=1") == (1, False)
    assert search(tmp_path, "--jobs=1", "--rebuild-schema") == (2, False)
    assert search(tmp_path, "--jobs=1", OTHER="1") == (3, False)
    (tmp_path / "project/migration.sql").touch()
    assert search(tmp_path, "--jobs=1") == (4, False)


@pytest.mark.soak
def test_a_result_is_not_kept_if_the_command_writes_files(tmp_path: Path) -> None:
    also = "open('generated', 'w')"
    assert search(tmp_path, "--jobs=2", ALSO=also) == (1, False)
    (tmp_path / "project/generated").unlink()
    assert search(tmp_path, "--jobs=1", ALSO=also) == (2, False)


@pytest.mark.soak
@pytest.mark.parametrize(
    ("database", "also"),
    [
        ("postgres", "db.execute('update counts set note = %s', [os.environ['HTTP_URL']])"),
        ("postgres", "keys.set('site', os.environ['WEB'])"),
        ("postgres", "keys.config_set('notify-keyspace-events', 'Ex')"),
        ("postgres", "open(os.environ['SCRATCH'] + '/token', 'w')"),
        ("postgres", "assert not os.system('curl -fsS -XPUT -d on $CONSUL_HTTP_ADDR/v1/kv/sale')"),
        ("mariadb", "db.execute('create table sessions (id int primary key) engine = memory')"),
    ],
)
def test_each_job_runs_it_if_a_copy_would_differ(tmp_path: Path, database: str, also: str) -> None:
    assert search(tmp_path, "--jobs=2", database=database, ALSO=also) == (2, False)
