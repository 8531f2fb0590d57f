"""Drafts a scenario for a project: its framework, servers, tables and source of requests."""

import re
import shlex
import shutil
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

import yaml

from quorate.explore.init import go, node, python, spring
from quorate.explore.init.draft import Draft, quoted
from quorate.explore.init.project import Project, is_test

_ECOSYSTEMS: Final = (spring, python, go, node)
"""Node.js is last, because the other projects often have a package.json for their pages."""
_SQL: Final = ("postgres", "mysql", "mariadb")
_LIBRARIES: Final = {
    "postgres": r'psycopg|asyncpg|postgresql|jackc/pgx|lib/pq|driver/postgres|"pg"|"postgres"',
    "mysql": r"mysql|mariadb",
    "redis": r"redis|valkey|bullmq",
    "kafka": r"kafka|sarama",
    "zookeeper": r"zookeeper|kazoo|curator",
    "consul": r"consul",
}
_IMAGES: Final = {
    "postgres": r"postgres|postgis|pgvector",
    "mariadb": r"mariadb",
    "mysql": r"mysql",
    "redis": r"redis|valkey",
    "kafka": r"kafka$",
    "consul": r"consul",
}
_UNSUPPORTED: Final = r"mongo|rabbitmq|elasticsearch|opensearch|rocketmq|nacos|minio"
_DATABASE_SWITCH: Final = (
    r"""\b([A-Z][A-Z_]*_(?:ENGINE|DRIVER|TYPE|BACKEND|DIALECT|CLIENT))\b[^\n]{0,24}["']sqlite3?["']"""
)
"""Matches a variable that selects the database, and whose default is SQLite."""
_SERVER_URL: Final = re.compile(r"(jdbc:)?(postgres|mysql|mariadb|redis)[\w+]*://[^$]+")
_MIGRATES_ITSELF: Final = r"flyway|liquibase|gorm\.io|entgo|golang-migrate|pressly/goose|typeorm"


def draft_for(project: Project) -> Draft | None:
    """Return a scenario for a project, or None if its framework is unknown."""
    draft = next(filter(None, (ecosystem.recognize(project) for ecosystem in _ECOSYSTEMS)), None)
    if draft:
        _add_services(draft, project)
        _add_schema(draft, project)
        _add_sources(draft, project)
    return draft


def _add_services(draft: Draft, project: Project) -> None:
    """Take the servers from the settings, the compose files and the libraries, in this order of trust."""
    containers = list(_containers(project))
    found = [*draft.services]
    for container in containers:
        image = str(container.get("image", "")).rpartition("/")[2].partition(":")[0]
        found += [name for name, pattern in _IMAGES.items() if re.match(f"(cp-)?({pattern})", image)][:1]
        if re.match(_UNSUPPORTED, image):
            draft.notes.append(
                f"Quorate has no {image}. If the application needs it, start it, and list it in outside."
            )
    used = [name for name, pattern in _LIBRARIES.items() if re.search(pattern, draft.dependencies, re.IGNORECASE)]
    databases = [name for name in [*found, *used] if name.partition(":")[0] in _SQL]
    others = [name for name in dict.fromkeys([*found, *used]) if name.partition(":")[0] not in _SQL]
    draft.services = [*databases[:1], *others] or ["postgres"]
    for container in containers:
        if "build" in container:
            draft.env |= {name: url for name, url in _variables(container).items() if _SERVER_URL.fullmatch(url)}
    for _, switch in project.search(_DATABASE_SWITCH, "*.py", "*.js", "*.ts"):
        draft.env[switch[1]] = "postgres" if draft.services[0].startswith("postgres") else "mysql"


def _containers(project: Project) -> Iterator[Mapping[str, Any]]:
    for path in project.files("compose*.y*ml", "docker-compose*.y*ml"):
        with suppress(yaml.YAMLError, TypeError, LookupError, AttributeError):
            services = {} if is_test(path) else yaml.safe_load(project.text(path))["services"]
            yield from [container for container in services.values() if isinstance(container, dict)]


def _variables(container: Mapping[str, Any]) -> dict[str, str]:
    variables = container.get("environment") or {}
    pairs = variables.items() if isinstance(variables, dict) else [str(line).partition("=")[::2] for line in variables]
    return {name: str(value) for name, value in pairs if str(name).isidentifier()}


def _add_schema(draft: Draft, project: Project) -> None:
    """Load the project's SQL files, unless it has migrations or creates its tables itself."""
    service = draft.services[0].partition(":")[0]
    if draft.schema or service not in _SQL or re.search(_MIGRATES_ITSELF, draft.dependencies):
        return
    files = [path for path, _ in project.search(r"(?is)\A.*?create table", "*.sql")]
    embedded = {path.parent for path, _ in project.search(r"^//go:embed", "*.go")}
    foreign = r"oracle|sqlserver|sqlite|h2|" + ("mysql|mariadb" if service == "postgres" else "postgres|pgsql")
    files = [path for path in files if embedded.isdisjoint(path.parents) and not re.search(foreign, str(path).lower())]
    if not files:
        return
    names = " ".join(quoted(path) for path in files if path.parent == files[0].parent)
    database = shlex.quote(draft.database) if draft.database else ""
    if service == "postgres":
        draft.schema = f"cat {names} | psql -q -v ON_ERROR_STOP=1 {database}".strip()
    else:
        # Either client works. If both are missing, the server's download brings the one with the service's name.
        client = next(filter(shutil.which, (service, "mysql", "mariadb")), service)
        draft.schema = (
            f"cat {names} | {client} --no-defaults --default-character-set=utf8mb4 {database or '$MYSQL_DATABASE'}"
        )


def _add_sources(draft: Draft, project: Project) -> None:
    draft.har = "".join(map(str, project.files("*.har")[:1]))
    for path in project.files("*postman_collection.json")[:1] if not draft.traffic else ():
        draft.traffic = f"newman run {quoted(path)} --env-var baseUrl=$WEB"
        draft.notes.append("Postman's scripts need newman. Install it with: npm install --global newman")
    documents = project.search(
        r"""\A(?s:.*?)^\s*["']?(swagger|openapi)["']?\s*:""",
        *(f"*{name}*.{suffix}" for name in ("openapi", "swagger") for suffix in ("json", "yaml", "yml")),
    )
    if not draft.traffic and not draft.har:
        draft.openapi = next((str(path) for path, _ in documents), draft.openapi)
