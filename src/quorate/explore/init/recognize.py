"""Drafts a scenario for a project: its framework, servers, tables and source of requests."""

import re
import shlex
import shutil
from collections.abc import Iterator, Mapping, Set
from functools import partial
from pathlib import PurePosixPath
from typing import Any, Final

from quorate.cluster.compose.text import Interpolation, Override, parse_yaml
from quorate.explore.init import go, node, python, spring
from quorate.explore.init.draft import Draft, quoted
from quorate.explore.init.project import Project, is_test
from quorate.explore.requests.generation import openapi

_ECOSYSTEMS: Final = (spring, python, go, node)
"""Node.js is last, because the other projects often have a package.json for their pages."""
_SQL: Final = ("postgres", "mysql", "mariadb")
_LIBRARIES: Final = {
    "postgres": r"psycopg|asyncpg|postgresql|jackc/pgx|lib/pq|driver/postgres|^pg$|^postgres$",
    "mysql": r"mysql|mariadb",
    "redis": r"redis|valkey|bullmq",
    "kafka": r"kafka|sarama",
    "zookeeper": r"zookeeper|kazoo|curator",
    "consul": r"consul",
    "eureka": r"eureka[-_]?(js-)?client",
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
    r"""\b((?!CACHE)[A-Z][A-Z_]*_(?:ENGINE|DRIVER|TYPE|BACKEND|DIALECT|CLIENT))\b[^\n]{0,24}["']sqlite3?["']"""
)
"""Matches a variable that selects the database, and whose default is SQLite."""
_SERVER_URL: Final = re.compile(r"(jdbc:)?(postgres|mysql|mariadb|redis)[\w+]*://([^$/]*@)?(?P<host>[\w.-]+)[^$@]*")
_MIGRATES_ITSELF: Final = r"flyway|liquibase|gorm\.io|entgo|golang-migrate|pressly/goose|typeorm"
_DIALECTS: Final = {"postgres": r"postgres|postgresql|pgsql|pg", "mysql": r"mysql|mariadb"}
"""The words in the path of a SQL file that name its server."""
_OTHER_DIALECTS: Final = r"oracle|sqlserver|mssql|sqlite|h2|hsql|hsqldb|derby|db2|dm|dameng|kingbase|opengauss"
_ONLY_MYSQL: Final = re.compile(r"(?i)\bauto_increment\b|\)\s*engine\s*=|create table (if not exists )?`")
_NUMBER: Final = re.compile(r"[Vv]?\d+([._]\d+)*")
_DOWN: Final = r"^-- *([+]goose Down|[+]migrate Down|migrate:down)"
_UP_SECTIONS: Final = f"awk 'FNR == 1 {{ up = 1 }} /{_DOWN}/ {{ up = 0 }} up'"
"""Prints the files of goose, sql-migrate and dbmate without the sections that undo them."""


def draft_for(project: Project) -> Draft | None:
    """Return a scenario for a project, or None if its framework is unknown."""
    draft = next(filter(None, (ecosystem.recognize(project) for ecosystem in _ECOSYSTEMS)), None)
    if draft:
        _add_services(draft, project)
        _add_schema(draft, project)
        _add_sources(draft, project)
        draft.notes += project.notes
    return draft


def _add_services(draft: Draft, project: Project) -> None:
    """Take the servers from the settings, the compose files and the libraries, in this order of trust."""
    containers = list(_containers(project))
    found = [*draft.services]
    for container in containers:
        image = str(container.get("image") or "").rpartition("/")[2].partition(":")[0]
        found += [name for name, pattern in _IMAGES.items() if re.match(f"(cp-)?({pattern})", image)][:1]
        if re.match(_UNSUPPORTED, image):
            draft.notes.append(
                f"Quorate has no {image}. If the application needs it, start it, and list it in outside."
            )
    used = [name for library in draft.libraries for name, pattern in _LIBRARIES.items() if re.search(pattern, library)]
    databases = [name for name in [*found, *used] if name.partition(":")[0] in _SQL]
    others = [name for name in dict.fromkeys([*found, *used]) if name.partition(":")[0] not in _SQL]
    draft.services = [*databases[:1], *others] or ["postgres"]
    drivers = set(used) & set(_SQL)
    if len(drivers) > 1 and not any(name.partition(":")[0] in _SQL for name in found):
        draft.notes.append(f"The project has drivers for several databases, so {databases[0]} is only a guess.")
    if not databases and not others:
        draft.notes.append("No setting, library or compose file names a server, so PostgreSQL is only a guess.")
    for container in reversed(containers):
        draft.env |= container["server_urls"] if "build" in container else {}
    for _, switch in project.search(_DATABASE_SWITCH, "*.py", "*.js", "*.ts"):
        draft.env[switch[1]] = "postgres" if draft.services[0].startswith("postgres") else "mysql"


def _containers(project: Project) -> Iterator[Mapping[str, Any]]:
    for path in project.files("compose*.y*ml", "docker-compose*.y*ml"):
        if not is_test(path):
            yield from project.parse(path, partial(_parse_compose, str(path))) or ()


def _parse_compose(file: str, text: str) -> list[Mapping[str, Any]]:
    documents = [_untagged(document.get("services")) or {} for document in parse_yaml(text.encode(), file)]
    containers = [
        {key: _untagged(value) for key, value in (_untagged(container) or {}).items()}
        for services in documents
        for container in services.values()
    ]
    hosts = {name for services in documents for name in services}
    return [
        each | {"image": Interpolation({}).apply(each.get("image")), "server_urls": _server_urls(each, hosts)}
        for each in containers
    ]


def _server_urls(container: Mapping[str, Any], hosts: Set[str]) -> dict[str, str]:
    """Return the variables that lead to the file's own servers. Another URL may have a password of production."""
    urls = {name: _SERVER_URL.fullmatch(value) for name, value in _variables(container).items()}
    return {name: url[0] for name, url in urls.items() if url and url["host"] in hosts}


def _untagged(value: Any) -> Any:
    return value.value if isinstance(value, Override) else value


def _variables(container: Mapping[str, Any]) -> dict[str, str]:
    variables = container.get("environment") or {}
    pairs = variables.items() if isinstance(variables, dict) else [str(line).partition("=")[::2] for line in variables]
    return {str(name): str(value) for name, value in pairs if str(name).isidentifier()}


def _add_schema(draft: Draft, project: Project) -> None:
    """Load the project's SQL files, unless it has migrations or creates its tables itself."""
    service = draft.services[0].partition(":")[0]
    has_migrations = any(re.search(_MIGRATES_ITSELF, library) for library in draft.libraries)
    if draft.schema or service not in _SQL or has_migrations or draft.creates_tables:
        return
    files = _schema_files(draft, service, project)
    if not files:
        return
    reader = _UP_SECTIONS if any(re.search(_DOWN, project.text(path), re.MULTILINE) for path in files) else "cat"
    source = " ".join([reader, *map(quoted, files)])
    database = shlex.quote(draft.database) if draft.database else ""
    if service == "postgres":
        draft.schema = f"{source} | psql -q -v ON_ERROR_STOP=1 {database}".strip()
    else:
        # Either client works. If both are missing, the server's download brings the one with the service's name.
        client = next(filter(shutil.which, (service, "mysql", "mariadb")), service)
        draft.schema = (
            f"{source} | {client} --no-defaults --default-character-set=utf8mb4 {database or '$MYSQL_DATABASE'}"
        )


def _schema_files(draft: Draft, service: str, project: Project) -> list[PurePosixPath]:
    """Return the tables, the numbered migrations and the initial data of the first folder that creates tables."""
    embedded = {path.parent for path, _ in project.search(r"^//go:embed", "*.go")}
    creating = [path for path, _ in project.search(r"(?is)\A.*?create table", "*.sql")]
    tables = _in_dialect([path for path in creating if embedded.isdisjoint(path.parents)], service, project)
    beside = [path for path in project.files("*.sql") if tables and path.parent == tables[0].parent]
    beside = [path for path in beside if not re.search(r"[._-]down\.sql$", path.name)]
    others = [path for path in beside if path not in creating and not _is_foreign(path, service, project)]
    added = [path for path in others if _NUMBER.match(path.name) or re.search(r"(?i)data|seed", path.name)]
    if left := [path.name for path in others if path not in added]:
        draft.notes.append(f"schema leaves out these files. Add those that the application needs: {', '.join(left)}")

    def position(path: PurePosixPath) -> tuple[bool, list[int]]:
        number = _NUMBER.match(path.name)
        return not number and path in added, [*map(int, re.findall(r"\d+", number[0] if number else ""))]

    return sorted((path for path in beside if path in tables or path in added), key=position)


def _in_dialect(files: list[PurePosixPath], service: str, project: Project) -> list[PurePosixPath]:
    """Return the SQL files whose paths name the server, or else those that show no sign of another."""
    files = [path for path in files if not _is_foreign(path, service, project)]
    return [
        path for path in files if _names(path, _DIALECTS["postgres" if service == "postgres" else "mysql"])
    ] or files


def _is_foreign(path: PurePosixPath, service: str, project: Project) -> bool:
    if _names(path, f"{_DIALECTS['mysql' if service == 'postgres' else 'postgres']}|{_OTHER_DIALECTS}"):
        return True
    return service == "postgres" and bool(_ONLY_MYSQL.search(project.code(path)))


def _names(path: PurePosixPath, dialects: str) -> bool:
    return bool(re.search(rf"(?<![a-z])({dialects})(?![a-z])", str(path).lower()))


def _add_sources(draft: Draft, project: Project) -> None:
    draft.har = next((str(path) for path in project.files("*.har") if not is_test(path)), "")
    # The trial finds the document that FastAPI serves. A file may be that of another service, for a generated client.
    if not draft.traffic and not draft.har and draft.framework != "FastAPI":
        names = [f"*{name}*.{suffix}" for name in ("openapi", "swagger") for suffix in ("json", "yaml", "yml")]
        files = [path for path in project.files(*names) if not is_test(path) and not _names(path, "clients?")]
        documents = (str(path) for path in files if openapi.is_document(project.text(path)))
        # The document that the app serves is current, and has its context path.
        draft.openapi = draft.openapi or next(documents, "")
    for path in project.files("*postman_collection.json")[:1] if not draft.traffic else ():
        command = f"newman run {quoted(path)} --env-var baseUrl=$WEB"
        if shutil.which("newman") or not (draft.openapi or draft.har):
            draft.traffic = command
        else:
            draft.notes.append(f"To use the Postman collection too, set traffic to: {command}")
        draft.notes.append("Postman's scripts need newman. Install it with: npm install --global newman")
