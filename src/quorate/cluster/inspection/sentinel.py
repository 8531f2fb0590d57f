"""Reads masters, replicas and sentinels with the SENTINEL command, from Quorate or from Redis Sentinel."""

import asyncio
import os
import ssl
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any, Final

from quorate.cluster.inspection.addresses import split_addresses
from quorate.cluster.inspection.errors import AccessDeniedError, InspectionError, NotFoundError, UnreachableError
from quorate.cluster.inspection.majority import Majority, Vote
from quorate.common.address import join_host_port, split_host_port
from quorate.errors import RemoteProtocolError
from quorate.servers.sentinel.protocol import resp
from quorate.servers.sentinel.protocol.info_parser import parse_number
from quorate.servers.sentinel.protocol.master_health import Blocker, MasterHealth, parse_health

_DOWN: Final = frozenset(("s_down", "o_down", "disconnected"))
_ASSESSED_MAX: Final = 200
"""If a sentinel lacks SENTINEL HEALTH, the client computes the health itself, for at most this many masters."""


@dataclass(frozen=True, slots=True)
class MonitoredInstance:
    """A master, a replica or another sentinel, as one sentinel sees it.

    Attributes:
        fields: All fields of the reply, by their names in Redis Sentinel, such as ``config-epoch``.
    """

    name: str
    address: str
    flags: Sequence[str]
    fields: dict[str, str]

    @property
    def down(self) -> bool:
        return not _DOWN.isdisjoint(self.flags)

    def number(self, field: str) -> int:
        """Return a numeric field, or 0 if it is missing."""
        return parse_number(self.fields.get(field, "0"))


@dataclass(frozen=True, slots=True)
class MasterGroup:
    """A master with its replicas and the other sentinels. ``source`` is the address of the sentinel that reported."""

    master: MonitoredInstance
    replicas: Sequence[MonitoredInstance]
    sentinels: Sequence[MonitoredInstance]
    source: str


class SentinelInspector:
    """Returns what most of the sentinels report. A call that fails raises an ``InspectionError``.

    Each of up to three sentinels gets an equal share of ``timeout`` seconds. A reply is limited to
    ``resp.REPLY_BYTES_MAX`` bytes.
    """

    def __init__(
        self,
        addresses: str,
        *,
        timeout: float = 5.0,
        tls: ssl.SSLContext | None = None,
        user: str = "",
        password: str = "",
    ) -> None:
        self._addresses = split_addresses(addresses)
        self._timeout = timeout
        self._tls = tls
        self._majority = Majority()
        self._login = [("AUTH", user, password) if user else ("AUTH", password)] if password else []

    async def masters(self) -> Sequence[MonitoredInstance]:
        """Return the monitored masters, sorted by name."""
        return await self._ask(self._masters_at, _vote_on_masters)

    async def group(self, name: str) -> MasterGroup:
        """Return one master with its replicas and sentinels."""
        commands = [("SENTINEL", what, name) for what in ("MASTER", "REPLICAS", "SENTINELS")]

        async def group_at(sentinel: str) -> MasterGroup:
            master, replicas, sentinels = await self.execute(sentinel, *commands)
            return MasterGroup(_instance(master), _instances(replicas), _instances(sentinels), sentinel)

        return await self._ask(group_at, _vote_on_group)

    async def health(self, *names: str) -> Sequence[MasterHealth]:
        """Return the health of the named masters, or of all.

        The original redis-sentinel lacks SENTINEL HEALTH, and a user may lack permission for it. The health is then
        derived from the instances that are down.
        """
        return await self._ask(lambda sentinel: self._health_at(sentinel, names), _vote_on_health)

    async def _masters_at(self, sentinel: str) -> Sequence[MonitoredInstance]:
        return _instances((await self.execute(sentinel, ("SENTINEL", "MASTERS")))[0])

    async def _health_at(self, sentinel: str, names: Sequence[str]) -> Sequence[MasterHealth]:
        try:
            return parse_health((await self.execute(sentinel, ("SENTINEL", "HEALTH", *names)))[0])
        except UnreachableError:
            raise
        except InspectionError:
            masters = [one for one in await self._masters_at(sentinel) if not names or one.name in names]
        masters = sorted(masters, key=lambda one: not one.down)[:_ASSESSED_MAX]
        found = await self.execute(
            sentinel, *[("SENTINEL", what, one.name) for one in masters for what in ("REPLICAS", "SENTINELS")]
        )
        return list(
            map(_derived_health, masters, map(_instances, found[::2]), map(_instances, found[1::2]), strict=False)
        )

    async def locate(self, name: str) -> tuple[int, str]:
        """Query all sentinels. Return the highest configuration epoch of a master, and its address in that epoch."""
        # Get the address separately, because during a failover SENTINEL MASTER has the new epoch but the old address.
        commands = ("SENTINEL", "MASTER", name), ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)

        async def query(sentinel: str) -> tuple[int, str]:
            try:
                master, address = await self.execute(sentinel, *commands)
            except InspectionError as error:
                return -1, str(error)
            host, port = (word.decode() for word in _array(address) if isinstance(word, bytes))
            return _instance(master).number("config-epoch"), join_host_port(host, int(port))

        epoch, found = max(await asyncio.gather(*map(query, self._addresses)))
        if epoch < 0:
            raise UnreachableError(f"no sentinel named the master: {found}")
        return epoch, found

    async def execute(self, address: str, *commands: tuple[str, ...]) -> list[resp.Value]:
        """Send commands once, on one connection, to a sentinel or to a server with the same credentials."""
        try:
            async with asyncio.timeout(self._timeout / min(len(self._addresses), 3)):
                replies = await self._exchange(*split_host_port(address), [*self._login, *commands])
        except (OSError, RemoteProtocolError) as error:
            number = getattr(error, "errno", None) or 0
            reason = os.strerror(number) if number > 1 else str(error) or "timed out"
            raise UnreachableError(f"{address}: {reason}") from None
        for reply in replies:
            if isinstance(reply, resp.ReplyError):
                raise _error_of(reply)(f"{address} replied: {reply}")
        return replies[len(self._login) :]

    async def _ask[Response](
        self, request: Callable[[str], Coroutine[Any, Any, Response]], vote_of: Callable[[Response], Vote]
    ) -> Response:
        try:
            return (await self._majority.ask(self._addresses, request, vote_of, question=vote_of))[1]
        except UnreachableError as error:
            raise UnreachableError(f"no sentinel responded; first error: {error}") from None

    async def _exchange(self, host: str, port: int, commands: Sequence[tuple[str, ...]]) -> list[resp.Value]:
        reader, writer = await asyncio.open_connection(host, port, ssl=self._tls)
        try:
            writer.write(b"".join(resp.command(*command) for command in commands))
            parser = resp.ReplyParser()
            replies: list[resp.Value] = []
            while len(replies) < len(commands) and not any(isinstance(one, resp.ReplyError) for one in replies):
                if not (data := await reader.read(1 << 16)):
                    raise RemoteProtocolError("the connection was closed without a reply")
                replies += parser.feed(data)
            return replies[: len(commands)]
        finally:
            writer.transport.abort()


def _vote_on_masters(masters: Sequence[MonitoredInstance]) -> Vote:
    """In a tie, prefer the later failover, and then the sentinel that reaches more masters."""
    rank = sum(one.number("config-epoch") for one in masters), -sum(one.down for one in masters)
    return Vote({(one.name, one.address, one.down) for one in masters}, rank)


def _vote_on_group(group: MasterGroup) -> Vote:
    # Each sentinel lists all but itself, so only those that are down can be compared.
    down = {one.address for one in (group.master, *group.replicas, *group.sentinels) if one.down}
    facts = group.master.address, {one.address for one in group.replicas}, down
    return Vote(facts, (group.master.number("config-epoch"), -len(down)))


def _vote_on_health(assessed: Sequence[MasterHealth]) -> Vote:
    facts = {one.name: (one.blocker is None, set(one.down), set(one.detached), set(one.in_sync)) for one in assessed}
    return Vote(facts, (-sum(len(one.problems()) for one in assessed),))


def _derived_health(
    master: MonitoredInstance, replicas: Sequence[MonitoredInstance], sentinels: Sequence[MonitoredInstance]
) -> MasterHealth:
    blocker, usable = None, 1 + sum(not one.down for one in sentinels)
    if usable < master.number("quorum") or 2 * usable <= len(sentinels) + 1:
        blocker = Blocker("no-quorum", "too few sentinels are up")
    elif all(one.down or not one.number("slave-priority") for one in replicas):
        blocker = Blocker("no-replica", "no replica is up and has a priority above 0")
    down = tuple(one.address for one in (master, *replicas) if one.down)
    return MasterHealth(master.name, False, blocker, (), down)


def _error_of(reply: resp.ReplyError) -> type[InspectionError]:
    if reply.code in ("NOAUTH", "WRONGPASS", "NOPERM", "DENIED"):
        return AccessDeniedError
    return NotFoundError if "No such master" in reply else InspectionError


def _array(value: resp.Value) -> list[resp.Value]:
    if not isinstance(value, list):
        raise InspectionError("unexpected reply to SENTINEL, expected an array")
    return value


def _instances(value: resp.Value) -> list[MonitoredInstance]:
    return sorted(map(_instance, _array(value)), key=lambda instance: instance.name)


def _instance(value: resp.Value) -> MonitoredInstance:
    words = [word.decode("utf-8", "surrogateescape") if isinstance(word, bytes) else "" for word in _array(value)]
    fields = dict(zip(words[::2], words[1::2], strict=False))
    address = f"{fields.get('ip')}:{fields.get('port')}"
    return MonitoredInstance(fields.get("name", ""), address, fields.get("flags", "").split(","), fields)
