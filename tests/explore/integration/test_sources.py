"""Requests come from in-process tests, an OpenAPI document or a HAR file, and ``--init`` finds them."""

import json
import re
import shutil
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest
from tests.explore.support.scenarios import QUICK, explore
from tests.support.databases import path_with_postgres, why_no_postgres
from tests.support.processes import ROOT
from tests.support.snippets import snippet

pytestmark = pytest.mark.slow

LOST_LIKE = "changed note:7.value"
FASTAPI_TEST = """
from fastapi.testclient import TestClient
from api_app import app

client = TestClient(app)

def test_like():
    client.headers["Authorization"] = "Bearer " + client.post("/login?password=example").json()["access_token"]
    assert client.post(f"/notes/{client.post('/notes').json()['id']}/likes").status_code == 200

def test_with_a_mock():
    assert False
"""
FLASK_PROJECT = {
    "requirements.txt": "flask\nredis\n",
    "shop.py": """
import flask, redis
app = flask.Flask(__name__)

@app.post("/count")
def count():
    redis.Redis().incr("count", int(flask.request.form["by"]))
    return flask.redirect(flask.url_for("count", _external=True))
""",
    "tests/test_shop.py": """
from shop import app

def test_count():
    client = app.test_client()
    response = client.post("/count", data={"by": 2})
    assert response.location == "http://localhost/count"
    open("passed", "w").close()
""",
}
DROPPING_PROJECT = {
    "shop.py": """
import flask, psycopg
app = flask.Flask(__name__)

def run(statement):
    with psycopg.connect() as database:
        database.execute(statement)
    return ""

app.post("/sell")(lambda: run("insert into sales values (1)"))
""",
    "test_shop.py": """
import shop

def test_sell():
    shop.app.test_client().post("/sell")
    shop.run("drop table sales")
""",
    "explore.toml": f"""{QUICK}
services = ["postgres"]
schema = "python -c 'import shop; shop.run(\\"create table sales (amount int)\\")'"
traffic = "python -m pytest"
apps.web = "python -m flask --app shop run --port $PORT"
""",
}
SHOP = f"""{QUICK}
services = ["postgres"]
schema = "python shop_api.py"
openapi = "/openapi.json"
login = ["curl -s $WEB/tickets/customer", "curl -s $WEB/tickets/admin"]
apps.web = "python -m uvicorn shop_api:app --port $PORT"
"""
DJANGO_PROJECT = {
    "requirements.txt": "django\npsycopg\npytest-django\n",
    "manage.py": """
import os, django.core.management
os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
django.core.management.execute_from_command_line()
""",
    "settings.py": """
import os
SECRET_KEY, DEBUG, ROOT_URLCONF = "example", True, "urls"
ALLOWED_HOSTS = ["shop.example"]
INSTALLED_APPS = [f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions")]
MIDDLEWARE = [
    "django.middleware.common.CommonMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]
if os.getenv("SHOP_DB_ENGINE", "sqlite") == "sqlite":
    DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "own.sqlite3"}}
else:
    DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "shop", "USER": "shop", "HOST": "db"}}
""",
    "urls.py": """
from django.http import JsonResponse
from django.urls import path

def rename(request):
    request.user.first_name = request.POST["name"]
    request.user.save()
    return JsonResponse({})

urlpatterns = [path("rename", rename)]
""",
    "tests/tests.py": """
from django.contrib.auth.models import User
from django.test import TestCase

class RenameTests(TestCase):
    def test_once(self):
        self.client.force_login(User.objects.create(username="ann"))
        self.assertEqual(self.client.post("/rename", {"name": "Ann"}).json(), {})
        self.assertEqual(User.objects.get().first_name, "Ann")

    def test_the_data_of_the_first_is_gone(self):
        self.test_once()
        open("passed", "w").close()
""",
}


def api_scenario(folder: Path, keys: str) -> Path:
    shutil.copy(ROOT / "tests/explore/support/api_app.py", folder)
    path = folder / "explore.toml"
    path.write_text(f"services = ['redis']\n{QUICK}{keys}\napps.web = 'python -m uvicorn api_app:app --port $PORT'")
    return path


def write_project(folder: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder / "explore.toml"


def test_a_failed_test_does_not_hide_the_requests_of_a_test_client(tmp_path: Path) -> None:
    (tmp_path / "test_api.py").write_text(FASTAPI_TEST)
    output = " ".join(explore(api_scenario(tmp_path, "traffic = 'python -m pytest'"), 1, "--jobs=1").split())
    assert LOST_LIKE in output
    assert "1 of the 2 tests would have sent" in output
    assert "incomplete" not in output


@pytest.mark.skipif(bool(why_no_postgres()), reason="needs PostgreSQL")
def test_tests_may_drop_their_tables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", path_with_postgres())
    explore(write_project(tmp_path, DROPPING_PROJECT), 0, "--jobs=1")


@pytest.mark.usefixtures("namespaces")
def test_generated_requests_use_the_ids_in_responses_and_survive_a_logout(tmp_path: Path) -> None:
    login = "from urllib.request import urlopen; print(urlopen('$WEB/login?password=example', b'').read().decode())"
    scenario = api_scenario(tmp_path, f"openapi = '/openapi.json'\nlogin = '''python -c \"{login}\"'''")
    output = " ".join(explore(scenario, 1, "--jobs=1").split())
    assert LOST_LIKE in output
    assert "3 of the 5 writing routes have succeeded" in output
    assert "Routes that have ended the login or its rights: POST /lock." in output
    assert 'POST /login: status 400 {"detail": "Bad Request"}' in output
    assert not (tmp_path / "settings.txt").exists()


@pytest.mark.skipif(bool(why_no_postgres()), reason="needs PostgreSQL")
def test_generated_requests_lead_an_order_through_a_shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", path_with_postgres())
    shutil.copy(ROOT / "tests/explore/support/shop_api.py", tmp_path)
    output = " ".join(explore(write_project(tmp_path, {"explore.toml": SHOP}), 0, "--init", "--yes").split())
    assert "6 of the 7 writing routes have succeeded" in output
    assert 'POST /shop/coupons: status 200 {"outcome": 500, "reason": "the campaign is over"}' in output


def test_a_har_file_gets_the_new_token_and_id(tmp_path: Path) -> None:
    def entry(path: str, status: int, body: object) -> dict[str, Any]:
        headers = [{"name": "Authorization", "value": "Bearer 0123456789abcdef0123"}]
        request = {"method": "POST", "url": f"https://shop.example/api{path}", "headers": headers}
        response = {"status": status, "headers": [], "content": {"text": json.dumps(body)}}
        return {"startedDateTime": "2027-01-01T00:00:00Z", "request": request, "response": response}

    entries = [
        entry("/login?password=example", 200, {"access_token": "0123456789abcdef0123"}),
        entry("/notes", 201, {"id": 512}),
        entry("/notes/512/likes", 200, None),
    ]
    (tmp_path / "session.har").write_text(json.dumps({"log": {"entries": entries}}))
    scenario = api_scenario(tmp_path, "har = 'session.har'\nhar_base = 'https://shop.example/api'")
    assert LOST_LIKE in explore(scenario, 1, "--jobs=1")


def test_init_runs_nothing_until_the_user_agrees(tmp_path: Path) -> None:
    scenario = write_project(tmp_path, FLASK_PROJECT)
    assert "has not been tried" in explore(scenario, 0, "--init", VIRTUAL_ENV="active")
    assert not (tmp_path / "passed").exists()
    assert "The scenario works" in explore(scenario, 0, "--init", "--yes")
    assert (tmp_path / "passed").exists()


@pytest.mark.skipif(bool(why_no_postgres()), reason="needs PostgreSQL")
def test_django_tests_share_the_temporary_database_and_never_use_the_developers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", path_with_postgres())
    monkeypatch.setenv("PYTEST_ADDOPTS", "-W error::pytest.PytestDeprecationWarning")
    scenario = write_project(tmp_path, DJANGO_PROJECT)
    assert "1 of 1 routes have written, in 2 requests" in explore(scenario, 0, "--init", "--yes", VIRTUAL_ENV="active")
    assert (tmp_path / "passed").exists()

    scenario.write_text(scenario.read_text().replace('SHOP_DB_ENGINE = "postgres"', "").replace("schema =", "# "))
    (tmp_path / "conftest.py").write_text("import pytest\n@pytest.fixture(scope='session')\ndef django_db_setup(): 0")
    assert "(sqlite) is not one of the search's servers" in explore(scenario, 3, "--init", "--yes")


@pytest.mark.soak
@pytest.mark.skipif(bool(why_no_postgres()), reason="needs PostgreSQL")
def test_the_django_scenario_of_the_manual(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", path_with_postgres())
    files = {name.replace("tests/tests", "shop/tests/test_users"): text for name, text in DJANGO_PROJECT.items()}
    files["settings.py"] = re.sub(r"if os.getenv.*\n.*\nelse:\n +", "", files["settings.py"])
    scenario = write_project(tmp_path, files | {"pytest.ini": "[pytest]\nDJANGO_SETTINGS_MODULE = settings"})
    (tmp_path / ".venv").symlink_to(sys.prefix)
    assert "The scenario works" in explore(scenario, 0, "--init", "--yes")
    shown = tomllib.loads(snippet("search/first-search.md", "manage.py", "toml"))
    assert tomllib.loads(scenario.read_text()) == shown | {"env": {}}
    assert "postgres UPDATE auth_user" in explore(scenario, 0, "--jobs=1")


def test_the_trial_fails_with_the_responses_if_most_routes_write_nothing(tmp_path: Path) -> None:
    test = """
from shop import app

def test_routes():
    for path in ("/count", "/pay", "/ship"):
        app.test_client().post(path, data={"by": 2}, base_url="http://shop.example")
"""
    refusal = "app.post('/<name>')(lambda name: (f'no login at {flask.request.host}', 401))"
    files = FLASK_PROJECT | {"shop.py": FLASK_PROJECT["shop.py"] + refusal, "tests/test_shop.py": test}
    output = explore(write_project(tmp_path, files), 3, "--init", "--yes", VIRTUAL_ENV="active")
    assert "only 1 of 3 routes have written" in output
    assert output.index("POST /pay: status 401 no login at shop.example") < output.index("Check their login")
    assert "SQLite" not in output


@pytest.mark.skipif(bool(why_no_postgres()), reason="needs PostgreSQL")
def test_the_trial_points_the_variables_at_the_projects_database(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", path_with_postgres())
    files = {
        "requirements.txt": "flask\npsycopg\n",
        "tables.sql": "create table sales (amount int)",
        "shop.py": DROPPING_PROJECT["shop.py"].replace("connect()", "connect(dbname='shop')"),
        "test_shop.py": "import shop\nclient = shop.app.test_client()\ndef test_sell(): client.post('/sell')",
    }
    scenario = write_project(tmp_path, files)
    assert "The scenario works" in explore(scenario, 0, "--init", "--yes", VIRTUAL_ENV="active")
    assert 'PGDATABASE = "shop"' in scenario.read_text()
