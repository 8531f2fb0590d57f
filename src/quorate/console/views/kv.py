"""The views of the key-value store's keys and their versions."""

from quorate.cluster.inspection.errors import NotFoundError
from quorate.cluster.inspection.transactions import store_branches
from quorate.console.language import _, counted
from quorate.console.query import PAGE_SIZE, Query
from quorate.console.sources import Sources, require
from quorate.console.views import Context, Summary, health


async def summary(sources: Sources) -> Summary:
    client = require(sources.kv).client
    prepared = {branch.transaction for branch in await store_branches(client)}
    count, detail = (await client.status())["keys"], _("{count} in doubt", count=f"{len(prepared):,}")
    return Summary(*health(0, ""), count, counted(count, "key", "keys"), detail)


async def keys(sources: Sources, query: Query) -> Context:
    items = await require(sources.kv).keys(query.text("prefix"), start=query.text("start"), limit=PAGE_SIZE + 1)
    return {"keys": items[:PAGE_SIZE], "following": items[PAGE_SIZE].key if len(items) > PAGE_SIZE else ""}


async def key(sources: Sources, query: Query) -> Context | bytes:
    name, download = query.required("key"), bool(query.text("download"))
    history = await require(sources.kv).history(
        name, revision=query.number("revision") or 0, limit=1 if download else 10
    )
    if not history.versions:
        raise NotFoundError(
            _("that revision has been compacted") if history.compacted else _("there is no key {name}", name=name)
        )
    return history.versions[0].value if download else {"title": name, "history": history}
