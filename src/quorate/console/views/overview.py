"""The overview: a tile for each service, the plots of Kafka, and all members."""

import asyncio
from collections.abc import Collection
from functools import partial
from importlib import import_module
from typing import Final

from quorate.cluster import messages
from quorate.cluster.control_client import ControlClient
from quorate.cluster.inspection.errors import AccessDeniedError
from quorate.cluster.inspection.majority import is_unconfirmed, noting_results
from quorate.cluster.verdict import NOT_SERVING, SERVING
from quorate.console.history import Recent
from quorate.console.language import LANGUAGE, _, counted
from quorate.console.members import MemberRow, MemberTable, probe_members
from quorate.console.query import Query
from quorate.console.sources import Sources
from quorate.console.views import Context, Summary
from quorate.console.views.faults import supervised
from quorate.errors import QuorateError

_PARTITIONED: Final = "partitioned"
_TILES: Final = (
    ("kafka", "kafka", "Kafka", "kafka/topics"),
    ("zookeeper", "zookeeper", "ZooKeeper", "zookeeper"),
    ("catalog", "consul", "Consul", "consul/services"),
    ("sentinel", "sentinel", "Sentinel", "sentinel/masters"),
    ("kv", "kv", "Key-value store", "kv/keys"),
)
"""For each tile: the attribute of ``Sources``, the module of the views, the title and the link."""


async def overview(sources: Sources, query: Query) -> Context:
    probes = sources.recent.get(
        f"members {LANGUAGE.get()}", partial(probe_members, sources.env, sources.members), wait=True
    )
    tile_coroutines = [_tile(sources, *rest) for needs, *rest in _TILES if getattr(sources, needs)]
    tables, children, tiles = await asyncio.gather(probes, _children(sources), asyncio.gather(*tile_coroutines))
    tables = [*(tables or ()), *_unprobed(sources, children)]
    partitioned = _partitioned(tables, children)
    tables = [_with_partition(table, partitioned) for table in tables]
    for tile in tiles:
        # Count the Redis servers in the Sentinel tile, because they have no tile of their own.
        names = ("sentinel", "redis") if tile["icon"] == "sentinel" else (tile["icon"],)
        states = [row.state for table in tables if table.name in names for row in table.members if row.state != SERVING]
        if states and tile["summary"].tone == "good":
            if set(states) == {_PARTITIONED}:
                state = counted(len(states), "{count} member partitioned", "{count} members partitioned")
            else:
                state = counted(len(states), "{count} member down", "{count} members down")
            tile["summary"] = tile["summary"]._replace(state=state, tone="warn")
    rows = [member for table in tables for member in table.members]
    return {
        "tiles": tiles,
        "members": tables,
        "children": children,
        "partitioned": [children[address].name for address in partitioned],
        "serving": sum(row.state == SERVING for row in rows),
        "total": len(rows),
        "problems": sum(len(table.problems) for table in tables),
        "throughput": sources.plots.points("throughput") if sources.kafka else None,
        "lag": sources.plots.points("lag"),
    }


async def submit(sources: Sources, form: Query) -> None:
    """Heal all partitions, and wait for the members, which would otherwise still report that they have no quorum."""

    def heal(control: ControlClient) -> None:
        affected = [member.name for member in control.members() if member.pid and (member.cut or member.lost)]
        control.send(messages.Heal())
        if affected:
            control.send(messages.Serve(affected))

    await supervised(sources, heal)
    sources.recent = Recent()


def _partitioned(tables: Collection[MemberTable], children: Context) -> list[str]:
    """Return the addresses of the running members that the user has cut off, or left without a quorum by a cut."""
    failing = {row.address for table in tables for row in table.members if row.state != SERVING}
    return [
        address
        for address, child in children.items()
        if child.pid and not child.paused and (child.cut or (child.lost and address in failing))
    ]


def _with_partition(table: MemberTable, partitioned: Collection[str]) -> MemberTable:
    """Mark the partitioned members, and drop their advice, because they cannot tell a partition from lost data."""
    rows = [row._replace(state=_PARTITIONED, role="") if row.address in partitioned else row for row in table.members]
    problems = {text: members for text, members in table.problems.items() if set(members).difference(partitioned)}
    return table._replace(members=rows, problems=problems)


async def _children(sources: Sources) -> Context:
    """Return the supervisor's description of each member by address, if there is a supervisor."""
    try:
        members = await sources.recent.get("children", partial(supervised, sources, ControlClient.members))
    except QuorateError:
        return {}
    return {member.address or member.name: member for member in members or ()}


def _unprobed(sources: Sources, children: Context) -> list[MemberTable]:
    """Return the members of secured services, with the roles that the supervisor knows."""
    tables: dict[str, MemberTable] = {}
    for address, child in children.items():
        if (name := child.service) not in sources.members:
            row = MemberRow(address, SERVING if child.serves else NOT_SERVING, child.role)
            tables.setdefault(name, MemberTable(name, (), [])).members.append(row)
    return list(tables.values())


async def _tile(sources: Sources, module: str, title: str, path: str) -> Context:
    views = await asyncio.to_thread(import_module, f"{__package__}.{module}")

    async def load() -> Summary:
        with noting_results():
            found: Summary = await views.summary(sources)
            is_doubtful = is_unconfirmed() and found.tone == "good"
        return found._replace(state=_("may be out of date"), tone="warn") if is_doubtful else found

    try:
        summary = await sources.recent.get(f"{module} {LANGUAGE.get()}", load) or Summary(_("waiting"), "plain")
    except QuorateError as error:
        state = _("access denied") if isinstance(error, AccessDeniedError) else "unavailable"
        summary = Summary(state, "bad", detail=str(error))
    return {"icon": module, "title": title, "path": path, "summary": summary}
