"""The scenarios that ``--init`` drafts."""

import os
from collections.abc import Mapping
from pathlib import Path

import pytest

from quorate.explore.init.project import Project
from quorate.explore.init.recognize import draft_for
from quorate.explore.scenario import Scenario, load


def drafted(folder: Path, files: Mapping[str, str | bytes]) -> Scenario:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(text if isinstance(text, bytes) else text.encode())
    draft = draft_for(Project(folder))
    assert draft is not None
    (folder / "explore.toml").write_text(draft.text())
    return load(folder / "explore.toml", has_recording=True)


def pom(*names: str, rest: str = "") -> str:
    dependencies = "".join(f"<dependency><artifactId>{name}</artifactId></dependency>" for name in names)
    return f'<project xmlns="http://maven.apache.org/POM/4.0.0"><dependencies>{dependencies}</dependencies>{rest}</project>'


RESOURCES = "src/main/resources"
TABLE = "create table stock (id int);"
FLASK = {"app.py": "app = Flask(__name__)"}
SPRING = {
    "pom.xml": pom("mysql-connector-j", "springdoc-openapi-starter-webmvc-ui"),
    "src/main/java/com/example/test/Main.java": "@SpringBootApplication\npublic class Main {}",
    "sql/tables.sql": TABLE,
}


def test_spring_boot_takes_the_database_from_its_settings(tmp_path: Path) -> None:
    files = {
        "pom.xml": pom("postgresql", "spring-boot-starter-data-redis"),
        "my admin/pom.xml": pom(),
        "my admin/src/main/java/ShopApplication.java": "@SpringBootApplication",
        "my admin/src/main/resources/application.yml": "spring.datasource.druid.url: jdbc:mysql://db:13306/shop?x",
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
        "api/pyproject.toml": 'project.dependencies = ["psycopg", "pymysql"]',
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


@pytest.mark.parametrize(
    "settings",
    [
        {"application.properties": r"spring.datasource.url=jdbc\:mysql\://db\:13306/shop"},
        {
            "application.properties": "!spring.datasource.url=jdbc:postgresql://a/b\nspring.datasource.url=${URL:jdbc:p6spy:mysql://db:13306/shop}"
        },
        {
            "application.yml": "spring.profiles.active: @stage@",
            "application-dev.yml": "spring.datasource.url: jdbc:postgresql://a/b",
            "application-home.yml": "spring.datasource.url: jdbc:mysql://db:13306/shop",
        },
    ],
)
def test_spring_settings_are_read_as_spring_does(tmp_path: Path, settings: dict[str, str]) -> None:
    rest = "<properties><stage>home</stage></properties><!-- <artifactId>flyway-core</artifactId> -->"
    files = {f"{RESOURCES}/{name}": text for name, text in settings.items()}
    scenario = drafted(tmp_path, SPRING | files | {"pom.xml": pom(rest=rest)})
    assert (scenario.service_ports, scenario.schema.split()[-1]) == ({13306: "mysql"}, "shop")
    assert "profiles" not in scenario.apps[0].command


def test_a_profile_with_a_server_replaces_that_with_an_embedded_database(tmp_path: Path) -> None:
    files = {
        f"{RESOURCES}/application.properties": "spring.profiles.active=h2,jpa\nserver.servlet.context-path=/shop/",
        f"{RESOURCES}/application-h2.properties": "spring.datasource.url=jdbc:h2:mem:shop",
        f"{RESOURCES}/application-aprod.properties": "spring.datasource.url=jdbc:mysql://db/shop",
        f"{RESOURCES}/application-pg.properties": "spring.datasource.url=jdbc:postgresql://db/shop\nspring.sql.init.mode=always",
        f"{RESOURCES}/schema.sql": TABLE,
    }
    scenario = drafted(tmp_path, SPRING | files)
    assert scenario.apps[0].command.endswith(" --spring.profiles.active=jpa,pg")
    assert (scenario.services, scenario.schema, scenario.openapi) == (("postgres",), "", "/shop/v3/api-docs")


def test_spring_gets_its_sentinels_and_eureka(tmp_path: Path) -> None:
    files = {
        "pom.xml": pom("spring-boot-starter-data-redis", "spring-cloud-starter-netflix-eureka-client"),
        f"{RESOURCES}/application.properties": "spring.data.redis.sentinel.master=main",
    }
    assert sorted(drafted(tmp_path, SPRING | files).services) == ["eureka", "redis", "sentinel"]


def test_the_schema_is_in_the_servers_dialect(tmp_path: Path) -> None:
    files = {f"db/{name}/schema.sql": TABLE for name in ("firebird", "hsqldb", "mysql")}
    assert drafted(tmp_path, SPRING | files).schema.startswith("cat db/mysql/schema.sql | ")


@pytest.mark.parametrize(
    "files",
    [
        FLASK | {"requirements.txt": "# psycopg2\nflask  # not redis\nPyMySQL>=1"},
        FLASK | {"requirements.txt": "Flask\r\nPyMySQL==1.1.0\r\n".encode("utf-16")},
        FLASK | {"pyproject.toml": '[project]\ndescription = "no postgresql"\ndependencies = ["sqlalchemy[pymysql]"]'},
        FLASK | {"setup.py": 'setup(name="redis", install_requires=["pymysql"])  # ["psycopg"]'},
        FLASK | {"setup.cfg": "[options]\ninstall_requires =\n  # psycopg\n  pymysql"},
        FLASK | {"Pipfile": '[packages]\n# psycopg = "*"\npymysql = "*"'},
        FLASK | {"compose.yaml": "services:\n  db:\n    image: ${IMAGE:-mysql:8}\n    ports: !reset []"},
        {
            "build.gradle": "// runtimeOnly 'org.postgresql:postgresql'\nruntimeOnly 'com.mysql:mysql-connector-j'",
            "src/main/java/Main.java": "@SpringBootApplication",
        },
        {"go.mod": "// require github.com/lib/pq v1\nrequire gorm.io/driver/mysql v1", "main.go": "func main() {}"},
    ],
)
def test_only_the_libraries_in_use_select_the_server(tmp_path: Path, files: dict[str, str | bytes]) -> None:
    assert drafted(tmp_path, files).services == ("mysql",)


@pytest.mark.parametrize("name", ["compose.yaml", "pyproject.toml", "setup.py", "setup.cfg"])
def test_a_file_that_cannot_be_parsed_is_named(tmp_path: Path, name: str) -> None:
    assert f"# {name} could not be read" in drafted(tmp_path, FLASK | {name: "{ ["}).path.read_text()


def test_text_from_the_project_is_only_a_value_or_a_comment(tmp_path: Path) -> None:
    compose = """services: {a: {image: "mongo\\ncheck = 'true' #", build: ., environment: {数据库: postgres://a/a}}}"""
    files = {"compose.yaml": compose, os.fsdecode("建表.sql".encode("gbk")): TABLE, "-a\x7f; b.sql": TABLE}
    scenario = drafted(tmp_path, FLASK | files)
    assert (scenario.check, scenario.env) == ("", {"数据库": "postgres://a/a"})
    assert scenario.schema.startswith("cat './-a\x7f; b.sql' | ")
    assert "its name is not in UTF-8" in scenario.path.read_text()


def test_a_workspace_runs_its_commands_in_the_member(tmp_path: Path) -> None:
    files = {
        "pyproject.toml": '[tool.uv.workspace]\nmembers = ["backend"]',
        ".venv/bin/python": "",
        "a.py": '"""\napp = FastAPI()\n"""',
        "backend/alembic.ini": "",
        "backend/app/main.py": "app = FastAPI()",
    }
    scenario = drafted(tmp_path, files)
    assert scenario.schema == "cd backend && ../.venv/bin/python -m alembic upgrade head"
    assert scenario.apps[0].command == "cd backend && ../.venv/bin/python -m uvicorn app.main:app --port $PORT"


def test_djangos_worker_runs_beside_manage_py(tmp_path: Path) -> None:
    files = {"venv/bin/python": "", "site/manage.py": "import django.core", "site/example/settings.py": "RQ_QUEUES = 1"}
    assert drafted(tmp_path, files).apps[1].command == "cd site && ../venv/bin/python manage.py rqworker"


GO = {"go.mod": "module shop\nrequire github.com/jackc/pgx/v5 v5.0.0\n", "main.go": "func main() {}"}
PACKAGES = {"requirements.txt": "psycopg"}


@pytest.mark.parametrize(
    ("files", "order"),
    [
        ({"schema.sql": TABLE, "data.sql": "insert", "queries.sql": "select"}, ["schema.sql", "data.sql"]),
        ({"1_a.sql": TABLE, "10_c.sql": TABLE, "2_b.sql": "alter table"}, ["1_a.sql", "2_b.sql", "10_c.sql"]),
        ({"01_a.up.sql": TABLE, "01_a.down.sql": "drop table", "02_b.up.sql": ""}, ["01_a.up.sql", "02_b.up.sql"]),
    ],
)
def test_the_schema_has_the_migrations_and_the_data_in_order(
    tmp_path: Path, files: dict[str, str], order: list[str]
) -> None:
    assert drafted(tmp_path, GO | files).schema.partition(" | ")[0].split()[1:] == order


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        (PACKAGES | {"src/main.py": "app = FastAPI()"}, " src.main:app "),
        ({"pyproject.toml": "", "src/shop/main.py": "app = FastAPI()"}, " shop.main:app "),
        (PACKAGES | {"app/admin.py": "admin = FastAPI()", "app/main.py": "app = FastAPI()"}, " app.main:app "),
        (PACKAGES | {"a.py": "def create_app(name):\n  Flask(name)", "run.py": "app = create_app('x')"}, "=run:app "),
        ({"go.mod": "", "cmd/migrate/main.go": "func main()", "cmd/web/main.go": "func main()"}, "./cmd/web"),
        (
            {
                "admin/package.json": '{"dependencies": {"next": "16"}}',
                "backend/package.json": '{"dependencies": {"express": "5"}}',
            },
            "cd backend",
        ),
        ({"pom.xml": pom(), "src/main/java/com/build/Main.java": "@SpringBootApplication"}, "java -jar"),
    ],
)
def test_the_web_app_is_the_projects_server(tmp_path: Path, files: dict[str, str], expected: str) -> None:
    scenario = drafted(tmp_path, files)
    assert expected in f"{scenario.build} {scenario.apps[0].command}"


def test_a_url_of_another_host_is_not_copied(tmp_path: Path) -> None:
    compose = "services: {api: {build: ., environment: ['DB=postgres://admin:secret@prod.example.com/shop']}}"
    assert "DB" not in drafted(tmp_path, FLASK | {"compose.prod.yaml": compose}).env


def test_files_about_other_services_are_no_source_of_requests(tmp_path: Path) -> None:
    document = '{"openapi": "3.1.0"}'
    files = {"e2e/pay.har": "{}", "clients/openapi.json": document, "docs/api/openapi.json": document}
    scenario = drafted(tmp_path, FLASK | files)
    assert (scenario.har, scenario.openapi) == ("", "docs/api/openapi.json")
