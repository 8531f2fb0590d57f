"""The views of Consul's services, health checks and keys, and of Eureka's applications."""

import asyncio
from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.clients.registry.records import CRITICAL, PASSING, STATUSES, WARNING
from quorate.cluster.inspection.errors import NotFoundError
from quorate.cluster.inspection.service_model import InstanceInfo
from quorate.console.language import _, counted
from quorate.console.query import Query
from quorate.console.sources import Sources, require
from quorate.console.views import Context, Summary, health

_AT_ONCE: Final = 8
_SEVERITY: Final = {status: rank for rank, status in enumerate(STATUSES)}


class ServiceRow(NamedTuple):
    """A service, with the status of its worst instance and the tags of all its instances."""

    name: str
    instances: int
    passing: int
    status: str
    tags: list[str]


def _row(name: str, instances: Sequence[InstanceInfo]) -> ServiceRow:
    statuses = [instance.status for instance in instances]
    tags = sorted({tag for instance in instances for tag in instance.tags})
    return ServiceRow(name, len(instances), statuses.count(PASSING), min(statuses, key=_rank, default=PASSING), tags)


def _rank(status: str) -> int:
    return _SEVERITY.get(status, 0)


async def summary(sources: Sources) -> Summary:
    catalog = require(sources.catalog)
    names, statuses = await catalog.services(), [check.status for check in await catalog.checks()]
    if CRITICAL in statuses:
        state = health(statuses.count(CRITICAL), _("{count} critical"))
    else:
        state = health(statuses.count(WARNING), _("{count} warning"), "warn")
    return Summary(
        *state,
        len(names),
        counted(len(names), "service", "services"),
        counted(len(statuses), "{count} health check", "{count} health checks"),
    )


async def services(sources: Sources, query: Query) -> Context:
    catalog = require(sources.catalog)
    page = query.page(await catalog.services(), str)
    rows: list[ServiceRow] = []
    for at in range(0, len(page.rows), _AT_ONCE):
        names = page.rows[at : at + _AT_ONCE]
        rows += map(_row, names, await asyncio.gather(*map(catalog.instances, names)), strict=False)
    return {"page": page, "services": rows}


async def service(sources: Sources, query: Query) -> Context:
    name = query.required("name")
    instances = sorted(await require(sources.catalog).instances(name), key=lambda one: (_rank(one.status), one.id))
    if not instances:
        raise NotFoundError(_("service {name} has no instance that the console may read", name=name))
    return {"title": name, "summary": _row(name, instances), "page": query.page(instances)}


async def checks(sources: Sources, query: Query) -> Context:
    found = sorted(await require(sources.catalog).checks(), key=lambda one: (_rank(one.status), one.service, one.name))
    return {"page": query.page(found, lambda check: f"{check.name} {check.service}")}


async def applications(sources: Sources, query: Query) -> Context:
    found = sorted(await require(sources.eureka).eureka_instances(), key=lambda one: (one.application, one.id))
    return {"page": query.page(found, lambda one: f"{one.application} {one.id}")}


async def consul_keys(sources: Sources, query: Query) -> Context | bytes:
    consul, path = require(sources.consul), query.text("key")
    folder = path[: path.rfind("/") + 1]
    entry = await consul.key(path) if path else None
    if entry is not None and query.text("download"):
        return entry.value
    names = [key for key in await consul.keys(folder) if key != folder]
    *parents, last = path.removesuffix("/").split("/")
    folders = [(name, "/".join(parents[: at + 1]) + "/") for at, name in enumerate(parents[:20])]
    page = query.page(sorted(names, key=lambda key: not key.endswith("/")))
    context = {"path": path, "folder": folder, "folders": folders, "entry": entry, "page": page}
    return context | {"title": last or "/"} if path else context
