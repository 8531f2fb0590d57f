"""Recognizes Node.js servers."""

import json
from typing import Final, NamedTuple

from quorate.explore.init.draft import Draft, in_folder
from quorate.explore.init.libraries import libraries
from quorate.explore.init.project import Project

_FRAMEWORKS: Final = {
    "@nestjs/core": "NestJS",
    "express": "Express",
    "fastify": "Fastify",
    "koa": "Koa",
    "hono": "Hono",
    "egg": "Egg",
    "next": "Next.js",
}
_INSTALLERS: Final = {
    "pnpm-lock.yaml": "pnpm install --frozen-lockfile",
    "yarn.lock": "yarn install --frozen-lockfile",
    "package-lock.json": "npm ci",
    "package.json": "npm install --no-package-lock",
}
_MIGRATIONS: Final = {
    "prisma": "npx prisma db push",
    "knex": "npx knex migrate:latest",
    "sequelize-cli": "npx sequelize-cli db:migrate",
    "drizzle-kit": "npx drizzle-kit push",
}
_MIGRATION_SCRIPTS: Final = ("db:migrate", "migrate", "migration:run")
_WORKER_SCRIPTS: Final = ("start:worker", "worker")
_SUPERTEST: Final = 'To use the tests, call supertest with process.env.WEB || app, and set traffic = "npm test".'


class _Package(NamedTuple):
    """The names in a package.json."""

    scripts: list[str]
    dependencies: list[str]
    dev_dependencies: list[str]


def _package(text: str) -> _Package:
    root = json.loads(text)
    return _Package(*([*root.get(key, ())] for key in ("scripts", "dependencies", "devDependencies")))


def recognize(project: Project) -> Draft | None:
    packages = {path: package for path in project.files("package.json") if (package := project.parse(path, _package))}
    servers = [
        (path, package, framework)
        for path, package in packages.items()
        for key, framework in _FRAMEWORKS.items()
        if key in package.dependencies
    ]
    if not servers:
        return None
    # Beside another server, Next.js is usually the frontend.
    path, package, framework = min(servers, key=lambda server: server[2] == "Next.js")
    scripts, used, root = package.scripts, [*package.dependencies, *package.dev_dependencies], path.parent
    start = next((f"npm run {name}" for name in ("start:prod", "start") if name in scripts), "node .")
    installers = [command for file, command in _INSTALLERS.items() if project.has(root / file)]
    steps = [] if project.has(root / "node_modules") else installers[:1]
    steps += ["npm run build"] if "build" in scripts else []
    migrations = [f"npm run {name}" for name in _MIGRATION_SCRIPTS if name in scripts]
    migrations += [command for library, command in _MIGRATIONS.items() if library in used]
    workers = [name for name in _WORKER_SCRIPTS if name in scripts]
    draft = Draft(
        framework,
        in_folder(root, f"PORT=$PORT {start}"),
        [*libraries(project, project.files("schema.prisma")), *used],
        build=in_folder(root, " && ".join(steps)),
        schema=in_folder(root, "".join(migrations[:1])),
        workers={name.replace(":", "-"): in_folder(root, f"npm run {name}") for name in workers[:1]},
        notes=[_SUPERTEST] if "supertest" in used else [],
    )
    draft.note_others(other.parent for other, *_ in servers if other != path)
    return draft
