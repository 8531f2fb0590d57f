"""Recognizes Node.js servers."""

import json
from typing import Final

from quorate.explore.init.draft import Draft, in_folder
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


def recognize(project: Project) -> Draft | None:
    for path in project.files("package.json"):
        try:
            package = json.loads(project.text(path))
            libraries = {**package.get("devDependencies", {}), **package.get("dependencies", {})}
            framework = next(name for key, name in _FRAMEWORKS.items() if key in package["dependencies"])
            scripts, root = dict(package.get("scripts", {})), path.parent
        except (ValueError, TypeError, LookupError, AttributeError, StopIteration):
            continue
        start = next((f"npm run {name}" for name in ("start:prod", "start") if name in scripts), "node .")
        installers = [command for file, command in _INSTALLERS.items() if project.has(root / file)]
        steps = [] if project.has(root / "node_modules") else installers[:1]
        steps += ["npm run build"] if "build" in scripts else []
        migrations = [f"npm run {name}" for name in _MIGRATION_SCRIPTS if name in scripts]
        migrations += [command for library, command in _MIGRATIONS.items() if library in libraries]
        workers = [name for name in _WORKER_SCRIPTS if name in scripts]
        return Draft(
            framework,
            in_folder(root, f"PORT=$PORT {start}"),
            json.dumps([*libraries]) + project.text(*project.files("schema.prisma")),
            build=in_folder(root, " && ".join(steps)),
            schema=in_folder(root, "".join(migrations[:1])),
            workers={name.replace(":", "-"): in_folder(root, f"npm run {name}") for name in workers[:1]},
            notes=[_SUPERTEST] if "supertest" in libraries else [],
        )
    return None
