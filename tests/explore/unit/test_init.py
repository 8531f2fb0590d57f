"""The scenarios that ``--init`` drafts."""

from pathlib import Path

import pytest

from quorate.explore.init.project import Project
from quorate.explore.init.recognize import draft_for
from quorate.explore.scenario import Scenario, load


def drafted(folder: Path, files: dict[str, str]) -> Scenario:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    draft = draft_for(Project(folder))
    assert draft is not None
    (folder / "explore.toml").write_text(draft.text())
    return load(folder / "explore.toml", has_recording=True)


def test_spring_boot_takes_the_database_from_its_settings(tmp_path: Path) -> None:
    files = {
        "pom.xml": "<artifactId>postgresql</artifactId><artifactId>spring-boot-starter-data-redis</artifactId>",
        "my admin/pom.xml": "",
        "my admin/src/main/java/ShopApplication.java": "@SpringBootApplication",
        "my admin/src/main/resources/application.yml": "# url: jdbc:postgresql://a/b\nurl: jdbc:mysql://db:13306/shop?x",
        "sql/mysql/shop.sql": "CREATE TABLE a (b int);",
        "sql/oracle/shop.sql": "CREATE TABLE a (b int);",
        "ui/package.json": '{"dependencies": {"express": "5"}}',
    }
    scenario = drafted(tmp_path, files)
    assert (scenario.services, scenario.service_ports) == (("mysql", "redis"), {13306: "mysql"})
    assert scenario.apps[0].command == "java -jar 'my admin'/target/*.jar --server.port=$PORT"
    assert scenario.schema.startswith("cat sql/mysql/shop.sql | ")
    assert scenario.schema.endswith(" shop")


@pytest.mark.parametrize("service", ["mysql", "mariadb"])
def test_without_a_client_the_schema_uses_that_of_the_download(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, service: str
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    compose = f"services: {{db: {{image: {service}}}}}"
    files = {"requirements.txt": "", "main.py": "app = FastAPI()", "compose.yaml": compose, "a.sql": "CREATE TABLE a"}
    assert drafted(tmp_path, files).schema.startswith(f"cat a.sql | {service} ")


def test_python_gets_its_worker_and_the_urls_of_its_compose_file(tmp_path: Path) -> None:
    files = {
        "api/pyproject.toml": 'dependencies = ["psycopg", "pymysql"]',
        "api/.venv/bin/python": "",
        "api/alembic.ini": "",
        "api/shop/main.py": "api = FastAPI()",
        "api/shop/tasks.py": "app = Celery()",
        "api/tests/http/test_orders.py": "client.post('/orders')",
        "compose.yaml": "services: {db: {image: 'mariadb:11'}, api: {build: ., environment: ['DB=mysql://a@db/b']}}",
    }
    scenario = drafted(tmp_path, files)
    assert (scenario.services, scenario.wants_mariadb, scenario.env) == (("mysql",), True, {"DB": "mysql://a@db/b"})
    assert [app.command.removeprefix("cd api && .venv/bin/python -m ") for app in scenario.apps] == [
        "uvicorn shop.main:api --port $PORT",
        "celery -A shop.tasks:app worker --concurrency 1",
    ]
    assert scenario.traffic == "cd api && .venv/bin/python -m pytest tests/http"


def test_go_is_built_outside_the_project(tmp_path: Path) -> None:
    files = {
        "go.mod": "module example.com/shop/v2\nrequire github.com/lib/pq v1\ngithub.com/redis/go-redis v9 // indirect",
        "cmd/import/main.go": "func main() {}",
        "cmd/shop/main.go": "func main() {}",
        "store/store.go": "//go:embed migrations",
        "store/migrations/1.sql": "create table a (b int);",
        "docs/swagger.yaml": 'swagger: "2.0"',
    }
    scenario = drafted(tmp_path, files)
    assert (scenario.build, scenario.schema) == ("go build -o $BUILD/server ./cmd/shop", "")
    assert (scenario.services, scenario.openapi) == (("postgres",), "docs/swagger.yaml")


def test_node_uses_its_scripts(tmp_path: Path) -> None:
    package = '{"scripts": {"start": "x", "build": "y"}, "dependencies": {"express": "5", "pg": "8", "knex": "3"}}'
    scenario = drafted(tmp_path, {"package.json": package, "package-lock.json": "", "session.har": ""})
    assert (scenario.build, scenario.schema) == ("npm ci && npm run build", "npx knex migrate:latest")
    assert (scenario.apps[0].command, scenario.har) == ("PORT=$PORT npm run start", "session.har")


def test_gradles_plain_jar_gets_a_note_and_is_not_deleted(tmp_path: Path) -> None:
    files = {"build.gradle": "", "src/ShopApplication.java": "@SpringBootApplication", "build/libs/shop-plain.jar": ""}
    scenario = drafted(tmp_path, files)
    assert scenario.build == "gradle -q bootJar"
    assert "plain jar" in scenario.path.read_text()


def test_node_says_how_to_record_supertest(tmp_path: Path) -> None:
    package = '{"dependencies": {"express": "5"}, "devDependencies": {"supertest": "7"}}'
    assert "process.env.WEB" in drafted(tmp_path, {"package.json": package}).path.read_text()


@pytest.mark.parametrize("text", ["", "[]", '{"dependencies": 3}', "{"])
def test_other_projects_get_no_draft(tmp_path: Path, text: str) -> None:
    (tmp_path / "package.json").write_text(text)
    assert draft_for(Project(tmp_path)) is None
