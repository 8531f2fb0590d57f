"""``quorate member … --zookeeper``: lists and changes the members of an ensemble, Quorate's or Apache's.

A change is one ``reconfig`` request, conditional on the version that was read. A change that is already in place is
skipped, so the command can be run again after a failure.
"""

import argparse
import asyncio
import time

from quorate.cli import connection, output
from quorate.cluster.inspection.errors import InspectionError, UnreachableError
from quorate.cluster.inspection.zookeeper import ZooKeeperClient
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.servers.consensus.zab.configuration import Address, Configuration, PeerType, ServerSpec, parse_server

_MODE_TIMEOUT = 2 * SECOND
_NOT_SERVING = "not serving"
_SETTLE_TIMEOUT = 10 * SECOND
"""The longest wait for members that reconnect after a change."""


def run(arguments: argparse.Namespace) -> None:
    """Run list, add, remove or replace, and print the members. Raises UsageError or InspectionError."""
    joining = _joining(arguments) if arguments.action in ("add", "replace") else None
    leaving = arguments.old if arguments.action in ("remove", "replace") else None
    if joining is not None and joining.id == leaving:
        raise UsageError(f"OLD and ID are both {leaving}; use `quorate member add` to change a member's line")

    async def work() -> None:
        async with connection.zookeeper_client(arguments) as client:
            configuration = await client.configuration()
            timeout_s = 0.0
            if not _is_applied(configuration, joining, leaving):
                configuration = await _change(client, configuration, joining, leaving)
                timeout_s = _SETTLE_TIMEOUT / SECOND
            modes = await _modes(client, configuration, timeout_s)
            rows = [_row(server, mode) for server, mode in zip(configuration.servers, modes, strict=True)]
            output.print_rows(arguments.json, ("id", "type", "role", "peer", "client"), rows)

    asyncio.run(work())


def _joining(arguments: argparse.Namespace) -> ServerSpec:
    if not arguments.client and not arguments.secure_client:
        raise UsageError("the new member needs --client or --secure-client")
    role = "observer" if arguments.observer else "participant"
    line = f"{arguments.peer}:{role};{arguments.client or ''};{arguments.secure_client or ''}"
    try:
        return parse_server(f"server.{arguments.id}", arguments.id, line)
    except ValueError as error:
        raise UsageError(f"--peer must be HOST:QUORUM_PORT:ELECTION_PORT, and --client [HOST:]PORT: {error}") from None


def _is_applied(configuration: Configuration, joining: ServerSpec | None, leaving: int | None) -> bool:
    joined = joining is None or str(configuration.server(joining.id)) == str(joining)
    return joined and (leaving is None or configuration.server(leaving) is None)


async def _change(
    client: ZooKeeperClient, before: Configuration, joining: ServerSpec | None, leaving: int | None
) -> Configuration:
    if before.groups:
        raise UsageError(
            "the ensemble has groups, so it needs a complete new list: use `reconfig -members` in zkCli.sh"
        )
    if joining is not None:
        listed = before.server(joining.id)
        if listed is None or (listed.id not in before.voters and joining.peer_type == PeerType.PARTICIPANT):
            await _require_following(client, listed or joining, before)
    try:
        return await client.reconfig(
            joining=[] if joining is None else [f"server.{joining.id}={joining}"],
            leaving=[] if leaving is None else [leaving],
            version=before.version,
        )
    except UnreachableError:
        # A change of the leader, or of our member's role, closes our connection before the reply.
        after = await client.configuration()
        if not _is_applied(after, joining, leaving):
            raise
        return after


async def _require_following(client: ZooKeeperClient, joining: ServerSpec, configuration: Configuration) -> None:
    """Check that the new member has the ensemble's state.

    The member must already be running, because adding a voter that is down would weaken the quorum.
    """
    address = _client_address(client, joining)
    if address is None:
        return
    try:
        async with client.at(str(address)) as newcomer:
            theirs = await newcomer.configuration()
            owner = newcomer.session_id >> 56  # a session id starts with the low byte of its server's id
    except InspectionError as error:
        raise InspectionError(f"member {joining.id} must be running before it is added: {error}") from None
    if (owner - joining.id) % 256:
        raise InspectionError(f"the server at {address} is not member {joining.id}; check its myid and --client")
    if theirs.lines() != configuration.lines():
        raise InspectionError(f"the server at {address} has {theirs}, expected this ensemble's {configuration}")


def _client_address(client: ZooKeeperClient, server: ServerSpec) -> Address | None:
    """Return the address at which this client can reach the server, if its configuration line has one."""
    address = server.secure if client.secure else server.client
    return address if address is None or address.bind_host else Address(server.quorum.host, address.port)


async def _modes(client: ZooKeeperClient, configuration: Configuration, timeout_s: float) -> list[str | None]:
    """Return each member's mode as soon as all running members serve, or after ``timeout_s``."""
    deadline = time.monotonic() + timeout_s
    while True:
        modes = await asyncio.gather(*[_mode(client, server) for server in configuration.servers])
        if _NOT_SERVING not in modes or time.monotonic() >= deadline:
            return modes
        await asyncio.sleep(0.1)


async def _mode(client: ZooKeeperClient, server: ServerSpec) -> str | None:
    address = _client_address(client, server)
    if address is None:
        return None
    try:
        return await client.mode(address.host, address.port, _MODE_TIMEOUT / SECOND) or _NOT_SERVING
    except UnreachableError:
        return "unreachable"


def _row(server: ServerSpec, mode: str | None) -> tuple[object, ...]:
    pairs = zip(server.quorum_addresses, server.election_addresses, strict=True)
    peer = "|".join([f"{quorum}:{election.port}" for quorum, election in pairs])
    client = server.client or server.secure
    return server.id, str(server.peer_type), mode, peer, None if client is None else str(client)
