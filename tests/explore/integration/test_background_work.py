"""The search injects faults into the work outside requests: after a response, at a shutdown, and on a timer."""

import re
import shutil
from pathlib import Path

import pytest
from tests.explore.support.scenarios import QUICK, explore, http_server, replay, write
from tests.support.databases import why_no_postgres

from quorate.explore.application.workload import Later
from quorate.explore.experiments.failed_request import REFUSAL
from quorate.explore.experiments.kill import KILL_BEFORE
from quorate.explore.experiments.race import PAUSE
from quorate.explore.experiments.sigterm import SIGTERM
from quorate.runtime.process import faketime

pytestmark = pytest.mark.slow


def test_work_after_the_response_is_searched(tmp_path: Path) -> None:
    scenario = http_server(tmp_path, "postpone", "quiet = 0.4\nlater = false\nraces = false")
    output = explore(scenario, 1, replay(REFUSAL, "redis SET done"))
    assert "missing Redis key done" in output


@pytest.mark.parametrize(("shutdown", "findings"), [("abrupt", 1), pytest.param("graceful", 0, marks=pytest.mark.soak)])
def test_a_worker_must_finish_its_job_after_sigterm(tmp_path: Path, shutdown: str, findings: int) -> None:
    scenario = write(tmp_path, f"@ work_until_sigterm {shutdown}", "@ call LPUSH jobs a")
    output = explore(scenario, findings, replay(SIGTERM, "redis SET alice"))
    assert ("missing Redis key bob" if findings else "1 passed") in output


def test_the_statistics_of_each_worker_are_not_compared(tmp_path: Path) -> None:
    keys = f"{QUICK}accept = ['gap | restarted_data | worker:<id>']"
    scenario = write(tmp_path, "@ work_with_statistics", "@ call LPUSH jobs a", keys)
    assert "1 passed" in explore(scenario, 0, replay(PAUSE, "redis INCR count", competitor="go"))


@pytest.fixture
def job_table(tmp_path: Path) -> Path:
    """A scenario whose worker looks for a job with the statement in the variable ``CLAIM``."""
    if why_no_postgres() or not shutil.which("psql") or not faketime.find_library():
        pytest.skip("needs PostgreSQL, psql and libfaketime: scripts/deps/install compat")
    scenario = tmp_path / "explore.toml"
    scenario.write_text("""
        services = ["postgres", "redis"]
        quiet = 0.3
        later = 3600
        schema = 'psql -c "CREATE TABLE jobs (added timestamptz, claimed timestamptz)"'
        apps.web = 'python -IS "$APP" call PING && python -I "$APP" work_on_table'
        actions.go = 'psql -c "INSERT INTO jobs VALUES (now())"'
    """)
    return scenario


@pytest.mark.compat
@pytest.mark.parametrize(("lease", "findings"), [("10 minutes", 0), pytest.param("1 year", 1, marks=pytest.mark.soak)])
def test_a_lease_on_the_clock_of_the_database_expires(job_table: Path, lease: str, findings: int) -> None:
    claim = f"UPDATE jobs SET claimed = now() WHERE claimed IS NULL OR claimed < now() - interval '{lease}' RETURNING 1"
    output = explore(job_table, findings, replay(KILL_BEFORE, "redis INCR count"), CLAIM=claim)
    assert ("missing Redis key count" if findings else "1 passed after recovery") in output


@pytest.mark.soak
def test_two_schedulers_run_a_due_job_twice(job_table: Path) -> None:
    pause = replay(PAUSE, "redis INCR count", schedule=("go", Later(3600)))
    output = explore(job_table, 1, pause, CLAIM="SELECT 1 FROM jobs WHERE added < now() - interval '30 minutes'")
    assert "is 2, expected 1" in output
    assert re.search(r"except for these writes of timers: [^.]*redis INCR count", " ".join(output.split()))


TOOL_WORKER = """
import os, subprocess, time, redis
keys = redis.from_url(os.environ["REDIS_URL"])
while True:
    if keys.rpop("jobs"):
        subprocess.run(["sleep", "2"], env={"PATH": os.defpath})
        keys.set("done", 1)
    time.sleep(0.1)
"""


@pytest.mark.soak
def test_skipped_silence_waits_for_a_child_with_the_real_clock(tmp_path: Path) -> None:
    (tmp_path / "worker.py").write_text(TOOL_WORKER)
    scenario = write(tmp_path, "python worker.py", "@ call LPUSH jobs a", "races = false")
    assert "missing Redis key done" in explore(scenario, 1, replay(KILL_BEFORE, "redis SET done"))


BLOCKING_WORKER = """
import os, time, redis
keys, due = redis.from_url(os.environ["REDIS_URL"], socket_timeout=4.5), None
while True:
    if keys.brpop("jobs", 3):
        due = time.monotonic() + 2
    elif due and time.monotonic() > due:
        due = None
        keys.set("done", 1)
"""


@pytest.mark.compat
def test_skipped_silence_ends_a_long_poll_in_time(tmp_path: Path) -> None:
    """The worker would exit if its own timeout came first, and it works only after polls that have found nothing."""
    (tmp_path / "worker.py").write_text(BLOCKING_WORKER)
    scenario = write(tmp_path, "python worker.py", "@ call LPUSH jobs a", "races = false\nlater = false")
    assert "missing Redis key done" in explore(scenario, 1, replay(KILL_BEFORE, "redis SET done"))
