"""The views of the masters that the sentinels monitor."""

import asyncio

from quorate.console.language import _, counted
from quorate.console.query import Query
from quorate.console.sources import Sources, require
from quorate.console.views import Context, Summary


async def summary(sources: Sources) -> Summary:
    sentinel = require(sources.sentinel)
    found, assessed = await asyncio.gather(sentinel.masters(), sentinel.health())
    state = "healthy", "good"
    down, blocked = sum(len(one.down) for one in assessed), sum(bool(one.blocker) for one in assessed)
    detached = sum(len(one.detached) for one in assessed)
    texts = [counted(down, "{count} server down", "{count} servers down")] * bool(down)
    texts += [counted(detached, "{count} server detached", "{count} servers detached")] * bool(detached)
    texts += [_("no failover")] * bool(blocked)
    texts += [_("file not writable")] * any(one.unwritable for one in assessed)
    if texts:
        state = ", ".join(texts), "bad" if (down and blocked) or any(one.down for one in found) else "warn"
    replicas = counted(sum(one.number("num-slaves") for one in found), "{count} replica", "{count} replicas")
    return Summary(*state, len(found), counted(len(found), "master", "masters"), replicas)


async def masters(sources: Sources, query: Query) -> Context:
    sentinel = require(sources.sentinel)
    page = query.page(await sentinel.masters(), lambda one: one.name)
    assessed = await sentinel.health(*[one.name for one in page.rows]) if page.rows else ()
    return {"page": page, "health": {one.name: one for one in assessed}}


async def master(sources: Sources, query: Query) -> Context:
    name, sentinel = query.required("name"), require(sources.sentinel)
    group = await sentinel.group(name)
    return {"title": name, "group": group, "health": next(iter(await sentinel.health(name)), None)}
