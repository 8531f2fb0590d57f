"""The status of all members, from the probes of ``quorate status`` and those that ``progress`` needs."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from quorate.cluster.services import SERVICES, Service, StatusProbe
from quorate.cluster.services.table import Address
from quorate.common.environment import Environment
from quorate.common.time_units import SECOND
from quorate.console.progress import epoch, lag, progress_of
from quorate.net.oneshot import OneShot

TIMEOUT: Final = 2 * SECOND
"""The timeout for connecting. The same time again is allowed for the response."""
SERVING: Final = "serving"


class MemberRow(NamedTuple):
    """A member. ``state`` is serving, failing, not serving or unreachable, and ``values`` are by column name."""

    address: str
    state: str
    role: str = ""
    values: Mapping[str, str] = {}


class MemberTable(NamedTuple):
    """The members of one service."""

    name: str
    columns: Sequence[str]
    members: list[MemberRow]


async def probe_members(env: Environment, addresses: Mapping[str, Sequence[Address]]) -> list[MemberTable]:
    """Probe the members at ``addresses``, which are grouped by service name."""
    members = [(SERVICES[name], address) for name, found in addresses.items() for address in found]
    responses = await asyncio.gather(*[_probe(env, *member) for member in members])
    everyone = [progress_of(*member, own) for member, own in zip(members, responses, strict=True)]
    tables: dict[str, MemberTable] = {}
    for (service, (host, port)), own_responses, own in zip(members, responses, everyone, strict=True):
        peers = [one for (other, _), one in zip(members, everyone, strict=True) if other is service]
        first = {"epoch": epoch(own, everyone), f"lag ({service.measure.unit})": lag(own, peers)}
        columns = list(dict.fromkeys((*first, *service.columns)))
        table = tables.setdefault(service.name, MemberTable(service.name, columns, []))
        table.members.append(_row(service, f"{host}:{port}", own_responses[: len(service.probes)], first))
    return list(tables.values())


async def _probe(env: Environment, service: Service, address: Address) -> list[bytes]:
    def send(probe: StatusProbe) -> asyncio.Future[bytes]:
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        def finish(response: bytes) -> None:
            if not future.done():
                future.set_result(response)

        OneShot(env, address, probe.request, probe.is_complete, TIMEOUT, finish)
        return future

    return await asyncio.gather(*map(send, service.probes + service.measure.probes))


def _row(service: Service, address: str, responses: list[bytes], first: dict[str, str]) -> MemberRow:
    """Return a member's row. ``first`` has the values of the leading columns, by column name."""
    status = service.status(responses)
    if status is None or not status[0]:
        return MemberRow(address, "unreachable" if status is None else "not serving")
    values = first | dict(zip(service.columns, status[1:], strict=True))
    if failing := service.failing(responses):
        return MemberRow(address, "failing", f"{status[0]} ({failing})", values)
    return MemberRow(address, SERVING, status[0], values)
