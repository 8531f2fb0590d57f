"""Quorate's ZooKeeper client against an ensemble of Apache and Quorate servers."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from tests.support import snippets
from tests.support.ensembles import OURS, THEIRS_IN_COMPAT, Ensemble, Member
from tests.support.limits import TIMEOUT_S

from quorate.clients.zookeeper import Client, Reply, Request, WatchedEvent, requests
from quorate.clients.zookeeper.aio import AsyncClient, AuthFailedError, NoServerError
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.zookeeper.protocol.acl import AclEntry
from quorate.servers.zookeeper.protocol.constants import ALL, Code, Event, KeeperState

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module", params=THEIRS_IN_COMPAT)
def ensemble(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ensemble]:
    """The parameter is the kind of the first member."""
    with Ensemble([request.param, OURS, OURS], tmp_path_factory.mktemp("members")) as members:
        yield members


class Program:
    """A client and the events that it receives."""

    def __init__(self, members: list[Member], credentials: list[tuple[str, bytes]]) -> None:
        self.events: asyncio.Queue[WatchedEvent] = asyncio.Queue()
        servers = [(member.host, member.client_port) for member in members]
        environment = AsyncioEnvironment(asyncio.get_running_loop())
        self.client = Client(environment, servers, self.events.put_nowait, credentials=credentials)
        self.client.start()

    def send(self, request: Request) -> asyncio.Future[Reply]:
        response: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        self.client.send(request, response.set_result)
        return response

    async def done(self, request: Request) -> Any:
        reply = await self.send(request)
        assert reply.code == 0, reply
        return reply.value

    async def expect_states(self, *states: KeeperState) -> None:
        for state in states:
            assert await self.events.get() == WatchedEvent(Event.NONE, state)


async def use(program: Program, root: str) -> None:
    """Send every kind of request."""
    send, done = program.send, program.done
    assert await done(requests.create(root, b"1")) == root
    assert await done(requests.create(f"{root}/s-", sequential=True, ephemeral=True)) == f"{root}/s-0000000000"
    only_mine = (AclEntry(ALL, "auth", ""),)
    assert await done(requests.create(f"{root}/mine", b"secret", only_mine)) == f"{root}/mine"
    assert (await done(requests.set_data(root, b"22", 0))).version == 1
    assert (await send(requests.set_data(root, b"333", 0))).code == Code.BAD_VERSION
    data, stat = await done(requests.get_data(root))
    assert (data, stat.data_length, stat.num_children) == (b"22", 2, 2)
    names, same = await done(requests.get_children(root))
    assert (sorted(names), same) == (["mine", "s-0000000000"], stat)
    assert await done(requests.exists(f"{root}/none")) is None
    assert await done(requests.sync(root)) is None
    changes = [
        requests.check(root, 1),
        requests.create(f"{root}/m"),
        requests.set_data(root, b""),
        requests.delete(f"{root}/m"),
    ]
    checked, created, changed, deleted = await done(requests.multi(changes))
    assert (checked, created, changed.version, deleted) == (None, f"{root}/m", 2, None)
    refused = await send(requests.multi([requests.set_data(root, b"4"), requests.create(root), requests.delete(root)]))
    assert refused.code == Code.NODE_EXISTS
    assert refused.value == [0, Code.NODE_EXISTS, Code.RUNTIME_INCONSISTENCY]


def test_session_moves_between_members(ensemble: Ensemble) -> None:
    async def main() -> None:
        members = ensemble.members[:2]
        program = Program(members, [("digest", b"alice:secret")])
        await program.expect_states(KeeperState.SYNC_CONNECTED)
        session = program.client.session.id
        await use(program, "/first")
        await program.done(requests.exists("/later", watch=True))
        await program.done(requests.get_data("/first", watch=True))
        await program.done(requests.add_watch("/tree", recursive=True))
        _, port = program.client.servers[program.client.next_server - 1]
        (left,) = [member for member in members if member.client_port == port]
        left.pause()
        pending = program.send(requests.create("/maybe"))
        left.kill()
        assert (await pending).unknown
        await program.expect_states(KeeperState.DISCONNECTED, KeeperState.SYNC_CONNECTED)
        assert program.client.session.id == session
        # The other server has the session's ephemeral node, credentials and watches.
        stat = await program.done(requests.exists("/first/s-0000000000"))
        assert stat.ephemeral_owner == session
        assert (await program.done(requests.get_data("/first/mine")))[0] == b"secret"
        await program.done(requests.create("/later"))
        assert await program.events.get() == WatchedEvent(Event.CREATED, KeeperState.SYNC_CONNECTED, "/later")
        await program.done(requests.set_data("/first", b""))
        assert await program.events.get() == WatchedEvent(Event.DATA_CHANGED, KeeperState.SYNC_CONNECTED, "/first")
        for path in ("/tree", "/tree/leaf"):
            await program.done(requests.create(path))
            assert await program.events.get() == WatchedEvent(Event.CREATED, KeeperState.SYNC_CONNECTED, path)
        await use(program, "/second")
        program.client.stop()
        await program.expect_states(KeeperState.DISCONNECTED, KeeperState.CLOSED)

    try:
        asyncio.run(asyncio.wait_for(main(), TIMEOUT_S))
    finally:
        ensemble.start()


def test_client_closes_when_credentials_are_rejected(ensemble: Ensemble) -> None:
    async def main() -> None:
        program = Program(ensemble.members[:1], [("no such scheme", b"")])
        await program.expect_states(
            *(KeeperState[name] for name in ("SYNC_CONNECTED", "AUTH_FAILED", "DISCONNECTED", "CLOSED"))
        )

    asyncio.run(asyncio.wait_for(main(), TIMEOUT_S))


def test_async_client_sends_waiting_requests_in_order_unless_they_are_cancelled(ensemble: Ensemble) -> None:
    async def main() -> None:
        async with AsyncClient(ensemble.addresses) as client:
            paths = ("/waiting", "/waiting/cancelled", "/waiting/kept")
            parent, cancelled, kept = (client.send_all([requests.create(path)]) for path in paths)
            cancelled.cancel()
            await asyncio.gather(parent, kept)
            assert (await client.send(requests.get_children("/waiting"))).value[0] == ["kept"]
            await client.send_all([requests.delete("/waiting/kept"), requests.delete("/waiting")])

    asyncio.run(asyncio.wait_for(main(), TIMEOUT_S))


def test_async_client_raises_for_each_request_that_cannot_connect(ensemble: Ensemble) -> None:
    async def main() -> None:
        rejected = AsyncClient(ensemble.addresses, credentials=[("no such scheme", b"")])
        for client, error in ((rejected, AuthFailedError), (AsyncClient("127.0.0.1:1"), NoServerError)):
            async with client:
                for _ in range(2):
                    with pytest.raises(error):
                        await client.send(requests.exists("/"))

    asyncio.run(asyncio.wait_for(main(), TIMEOUT_S))


def test_the_program_in_the_documentation(ensemble: Ensemble, capsys: pytest.CaptureFixture[str]) -> None:
    main = snippets.run("reference/api/zookeeper.md", "Client(")["main"]
    asyncio.run(asyncio.wait_for(main(ensemble.addresses), TIMEOUT_S))
    page = (snippets.DOCS / "reference/api/zookeeper.md").read_text(encoding="utf-8")
    shown = page.partition("It prints\n\n")[2].partition("\n\n")[0]
    assert capsys.readouterr().out.splitlines() == [line.strip() for line in shown.splitlines()]
