"""The status of all members, from the probes of ``quorate status`` and those that ``progress`` needs."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from quorate.cluster.services import SERVICES, Service, StatusProbe
from quorate.cluster.services.table import Address
from quorate.cluster.verdict import SERVING, Verdict, verdict_of
from quorate.common.environment import Environment
from quorate.common.net.oneshot import OneShot
from quorate.common.time_units import SECOND
from quorate.console.language import _
from quorate.console.progress import epoch, lag, progress_of

TIMEOUT: Final = 2 * SECOND
"""The timeout for connecting. The same time again is allowed for the response."""


class MemberRow(NamedTuple):
    """A member's table row. ``state`` comes from ``cluster.verdict``. ``values`` has the cells by column name."""

    address: str
    state: str
    role: str = ""
    values: Mapping[str, str] = {}


class MemberTable(NamedTuple):
    """The members of one service."""

    name: str
    columns: Sequence[str]
    members: list[MemberRow]
    problems: Mapping[str, Sequence[str]] = {}
    """The problems that ``cluster.verdict`` has found if the service is not healthy, each with its members."""


async def probe_members(env: Environment, addresses: Mapping[str, Sequence[Address]]) -> list[MemberTable]:
    """Probe the members at ``addresses``, which are grouped by service name."""
    members = [(SERVICES[name], address) for name, found in addresses.items() for address in found]
    responses = await asyncio.gather(*[_probe(env, *member) for member in members])
    everyone = [progress_of(*member, own) for member, own in zip(members, responses, strict=True)]
    tables = []
    for name in filter(addresses.get, addresses):
        service = SERVICES[name]
        own = {
            f"{host}:{port}": (replies[: len(service.probes)], progress)
            for (other, (host, port)), replies, progress in zip(members, responses, everyone, strict=True)
            if other is service
        }
        # A cluster with one Redis server is not meant to fail over.
        no_failover = name == "sentinel" and len(addresses.get("redis", ())) == 1
        evidence = {address: service.evidence(replies) for address, (replies, _progress) in own.items()}
        verdict = verdict_of(evidence, members_only=no_failover)
        peers, unit = [progress for _replies, progress in own.values()], f"lag ({service.measure.unit})"
        rows = [
            _row(service, address, replies, verdict, {"epoch": epoch(progress, everyone), unit: lag(progress, peers)})
            for address, (replies, progress) in own.items()
        ]
        columns = list(dict.fromkeys(("epoch", unit, *service.columns)))
        tables.append(MemberTable(name, columns, rows, {} if verdict.green else verdict.problems))
    return tables


async def _probe(env: Environment, service: Service, address: Address) -> list[bytes]:
    def send(probe: StatusProbe) -> asyncio.Future[bytes]:
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        def finish(response: bytes) -> None:
            if not future.done():
                future.set_result(response)

        OneShot(env, address, probe.request, probe.is_complete, TIMEOUT, finish)
        return future

    return await asyncio.gather(*map(send, service.probes + service.measure.probes))


def _row(service: Service, address: str, responses: list[bytes], verdict: Verdict, first: dict[str, str]) -> MemberRow:
    """Return a member's row. ``first`` has the values of the leading columns, by column name."""
    status, state = service.status(responses), verdict.states[address]
    if status is None or not status[0]:
        return MemberRow(address, state)
    values = first | dict(zip(service.columns, status[1:], strict=True))
    role = status[0] if state == SERVING else f"{_(status[0])} ({_(state)})"
    return MemberRow(address, state, role, values)
