"""A proxy in the test's process, with a policy that notes what it sees."""

import asyncio
from collections.abc import Callable
from contextlib import closing
from queue import SimpleQueue
from typing import NamedTuple

from quorate.common.address import split_host_port
from quorate.faults.hold_commit import HoldCommit
from quorate.faults.policy import Exchange, Fault, FaultPolicy
from quorate.faults.protocols.sql_request import SqlRequest
from quorate.faults.proxy import Proxy
from quorate.faults.request import Request, RequestOutcome
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment


class Seen(NamedTuple):
    request: Request
    outcome: RequestOutcome

    @property
    def traits(self) -> str:
        request = self.request
        traits = {"write": request.write, "blocking": request.blocking, "effect": self.outcome.effect}
        return " ".join(name for name, present in traits.items() if present)


class Observer(FaultPolicy):
    def __init__(self) -> None:
        self.seen: list[Seen] = []

    def responded(self, exchange: Exchange, outcome: RequestOutcome) -> None:
        self.seen.append(Seen(exchange.request, outcome))


def observed(service: str, server: str, client: Callable[[int], None], observer: Observer | None = None) -> list[Seen]:
    """Call ``client`` with the port of a proxy for ``server``, and return the requests that were answered."""
    policy = observer or Observer()
    through_proxy(service, server, client, policy)
    return policy.seen


class CommitHolder(FaultPolicy):
    def __init__(self) -> None:
        self.held: SimpleQueue[tuple[bool, Callable[[], object]]] = SimpleQueue()
        """For each held commit, whether it has rows, and the function that releases it from any thread."""
        self._hold = HoldCommit(self._executed)

    def _executed(self, has_rows: bool) -> None:
        loop = asyncio.get_running_loop()
        self.held.put((has_rows, lambda: loop.call_soon_threadsafe(self._hold.release)))

    def arrived(self, exchange: Exchange) -> Fault | None:
        return self._hold if isinstance(exchange.request, SqlRequest) and exchange.request.is_transaction else None

    def responded(self, exchange: Exchange, outcome: RequestOutcome) -> Fault | None:
        return self.arrived(exchange)


def through_proxy(service: str, server: str, client: Callable[[int], None], policy: FaultPolicy) -> None:
    """Call ``client`` in a thread, with the port of a proxy for ``server``."""

    async def run() -> None:
        with closing(Proxy(AsyncioEnvironment(asyncio.get_running_loop()), policy)) as proxy:
            _, port = proxy.listen(service, [split_host_port(server)])
            await asyncio.to_thread(client, port)

    asyncio.run(run())
