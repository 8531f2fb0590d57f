"""Searches of the requests that an API test suite sends."""

import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from tests.explore.support.scenarios import QUICK, explore, with_traffic
from tests.support.processes import ROOT

from quorate.runtime.process import faketime

pytestmark = pytest.mark.slow


def test_a_race_between_two_tests_is_found_accepted_and_replayed(tmp_path: Path) -> None:
    scenario, baseline = with_traffic(tmp_path), f"--baseline={tmp_path}/known.txt"
    output = explore(scenario, 0, "--jobs=2", baseline, "--update-baseline", SECRET="fixed")
    # The program is outside the scenario's folder, so no source line shows that both routes share their code.
    assert re.findall(r"FINDING \d", output) == ["FINDING 1", "FINDING 2"]
    assert (
        "race of POST /notes/{id}/pin and POST /notes/{id}/star | changed note:*.value.pin"
        in (tmp_path / "known.txt").read_text()
    )

    replay, _ = re.findall(r"--replay (\S+)", output)
    with_traffic(tmp_path, "traffic = 'false'")
    assert "1 known" in explore(scenario, 0, f"--replay={replay}", baseline, SECRET="fixed")


def test_failed_traffic_a_new_secret_and_a_call_to_itself_are_explained(tmp_path: Path) -> None:
    scenario = with_traffic(tmp_path, "traffic = '@ test; @ test /itself; exit 7'\nraces = false")
    output = " ".join(explore(scenario, 3, "--jobs=1").split())
    assert "It exited with status 7" in output
    assert "generates a secret at each start" in output
    assert "calls itself through $WEB" in output


def test_traffic_that_never_arrives_is_not_a_pass(tmp_path: Path) -> None:
    assert "traffic sent no request to $WEB" in explore(with_traffic(tmp_path, "traffic = 'true'"), 3, "--jobs=1")


@pytest.mark.parametrize("reads", ["", "1"], ids=["without our server", "reading from our server"])
def test_a_request_that_writes_elsewhere_is_not_replayed(tmp_path: Path, reads: str) -> None:
    assert "$REDIS_URL" in explore(with_traffic(tmp_path, "traffic = '@ test /file'"), 3, "--jobs=1", READS=reads)
    assert (tmp_path / "own-data.txt").read_text() == "x"


def test_writes_to_a_cache_do_not_excuse_those_to_sqlite(tmp_path: Path) -> None:
    scenario = with_traffic(tmp_path, "traffic = '@ test /sqlite'")
    assert "keep data in the new SQLite file own.sqlite3" in explore(scenario, 3, "--jobs=1")
    assert "own.sqlite3 is read-only" in explore(scenario, 3, "--jobs=1")
    assert "own.sqlite3 has changed" in explore(scenario, 3, "--jobs=1", "--host-network")
    with closing(sqlite3.connect(tmp_path / "own.sqlite3")) as own:
        assert own.execute("select count(*) from notes").fetchone() == (2,)


@pytest.mark.soak
def test_a_recording_that_the_budget_ends_is_searched(tmp_path: Path) -> None:
    scenario = with_traffic(tmp_path, "traffic = '@ test; sleep 3600'")
    output = " ".join(explore(scenario, 1, "--jobs=1", "--budget=60s", SECRET="fixed").split())
    assert "took a third of the budget" in output


@pytest.mark.soak
@pytest.mark.skipif(not faketime.find_library(), reason=faketime.MISSING)
@pytest.mark.parametrize("actions", ["", "[actions]\nusers = '@ test /users'"], ids=["alone", "beside an action"])
def test_timers_are_not_reported_as_tested_if_the_clock_never_moved_for_traffic(tmp_path: Path, actions: str) -> None:
    scenario = with_traffic(tmp_path, "traffic = '@ test /users'\nraces = false", actions)
    text = scenario.read_text().replace("later = false", "later = true")
    scenario.write_text(re.sub(r"web = '(.*) serve", r"web = '\1 migrate && \1 serve", text))
    output = explore(scenario, 0, "--jobs=1", SECRET="fixed")
    assert re.findall(r"Work that .*", output) == ["Work that starts more than 0.2 s after its action."]
    assert "libfaketime" not in output


@pytest.mark.soak
@pytest.mark.skipif(not faketime.find_library(), reason=faketime.MISSING)
def test_a_probe_that_finds_no_timer_claims_no_late_work(tmp_path: Path) -> None:
    scenario = with_traffic(tmp_path, "traffic = '@ test /users /visits'\nraces = false", "worker = '@ work'")
    scenario.write_text(scenario.read_text().replace("later = false", "later = true"))
    output = explore(scenario, 1, "--jobs=1", SECRET="fixed")
    assert re.findall(r"Work that .*", output) == ["Work that starts more than 0.2 s after its action."]


@pytest.mark.soak
def test_the_job_of_a_recorded_request_gets_faults(tmp_path: Path) -> None:
    scenario = with_traffic(tmp_path, "traffic = '@ test /visits /visits'", "worker = '@ work'")
    assert "accepted work is not done (visits)" in explore(scenario, 1, "--jobs=2")


@pytest.mark.soak
def test_the_shards_together_run_each_experiment_once(tmp_path: Path) -> None:
    def experiments(shard: str) -> int:
        options = (f"--shard={shard}", f"--baseline={tmp_path}/known.txt", "--update-baseline", "--jobs=1")
        output = explore(with_traffic(tmp_path), 0, *options, SECRET="fixed")
        return sum(map(int, re.findall(r"from (\d+) races? and (\d+) fault", output)[0]))

    assert experiments("1/2") + experiments("2/2") == experiments("1/1")


@pytest.mark.compat
def test_a_recording_that_lacks_a_new_column_is_replaced(tmp_path: Path) -> None:
    shutil.copytree(ROOT / "examples/recipes", tmp_path, dirs_exist_ok=True, ignore=shutil.ignore_patterns("spring"))
    scenario = tmp_path / "explore.toml"
    text = f"""services = ["postgres"]\n{QUICK}traffic = "curl -fsS -XPOST $WEB/book"
        schema = 'psql -c "CREATE TABLE hall (free int); INSERT INTO hall VALUES (1)"'
        apps.web = "python sql_check_then_act.py $PORT"
    """
    scenario.write_text(text)
    explore(scenario, 1, "--jobs=1")
    scenario.write_text(text.replace("free int", "free int, version int NOT NULL").replace("(1)", "(1, 0)"))
    recording = f"--recording={tmp_path}/.quorate-recordings/explore.recording"
    assert "it is recorded again" in explore(scenario, 0, "--jobs=1", recording, FIXED="1")


ORDERS = """
import os, sys, psycopg
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        state, _, number = self.path[1:].partition("?no=")
        with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as db:
            is_new = db.execute("SELECT 1 FROM orders WHERE no = %s AND state = 'new'", [number]).fetchone()
            if is_new:
                db.execute("UPDATE orders SET state = %s WHERE no = %s", [state, number])
        self.send_response(200 if is_new else 409)
        self.end_headers()
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"""
PAYMENTS = ORDERS.replace(
    "if is_new:",
    """is_new = is_new and not db.execute("SELECT 1 FROM paid WHERE no = %s", [number]).fetchone()
            if is_new and state == "pay":
                db.execute("INSERT INTO paid VALUES (%s)", [number])
            elif is_new:""",
)


@pytest.mark.soak
@pytest.mark.parametrize("app", [ORDERS, PAYMENTS], ids=["two updates", "write skew"])
@pytest.mark.parametrize("constraint", ["UNIQUE", ""])
def test_two_routes_meet_on_a_unique_number_or_else_are_a_gap(tmp_path: Path, constraint: str, app: str) -> None:
    (tmp_path / "orders.py").write_text(app)
    (tmp_path / "schema.sql").write_text(
        f"CREATE TABLE orders (id int PRIMARY KEY, no text {constraint}, state text); CREATE TABLE paid (no text);"
        "INSERT INTO orders VALUES (1, '701', 'new'), (2, '702', 'new')"
    )
    scenario = tmp_path / "explore.toml"
    scenario.write_text(f"""services = ["postgres"]\n{QUICK}schema = "psql -f schema.sql"
        traffic = "curl -fsS -XPOST $WEB/pay?no=701 && curl -fsS -XPOST $WEB/cancel?no=702"
        apps.web = "python orders.py $PORT"
    """)
    options = ("--jobs=1", f"--baseline={tmp_path}/known", "--update-baseline")
    output = " ".join(explore(scenario, 0 if constraint else 3, *options).split())
    assert ("gap | never_met | POST /cancel and POST /pay" in output) != bool(constraint)
    assert ("race of POST /cancel and POST /pay" in (tmp_path / "known").read_text()) == bool(constraint)
