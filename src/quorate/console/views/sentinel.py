"""The views of the masters that the sentinels monitor."""

from quorate.console.query import Query
from quorate.console.sources import Sources, require
from quorate.console.views import Context, Summary, counted, health


async def summary(sources: Sources) -> Summary:
    found = await require(sources.sentinel).masters()
    replicas = counted(sum(one.number("num-slaves") for one in found), "replica")
    return Summary(*health(sum(one.down for one in found), "down"), len(found), "master", replicas)


async def masters(sources: Sources, query: Query) -> Context:
    return {"page": query.page(await require(sources.sentinel).masters(), lambda one: one.name)}


async def master(sources: Sources, query: Query) -> Context:
    name = query.required("name")
    return {"title": name, "group": await require(sources.sentinel).group(name)}
