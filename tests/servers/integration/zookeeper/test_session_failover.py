"""Sessions of a real client (kazoo) when its member, the leader or every member fails."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.protocol.states import KazooState
from tests.support.ensembles import OURS, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.zookeeper_wire import RawClient

from quorate.servers.zookeeper.protocol.constants import Op

SETTINGS = {"tickTime": "500", "initLimit": "40", "syncLimit": "10"}

Connect = Callable[..., KazooClient]


@pytest.fixture
def ensemble(tmp_path: Path) -> Iterator[Ensemble]:
    """A separate ensemble for each test, because the tests kill members."""
    with Ensemble([os.environ.get("QUORATE_TEST_KIND", OURS)] * 3, tmp_path, settings=SETTINGS) as members:
        yield members


@pytest.fixture
def hosts(ensemble: Ensemble) -> str:
    return ensemble.addresses


def member_of(ensemble: Ensemble, client: KazooClient) -> Member:
    """Return the member that ``client`` is connected to."""
    port = client._connection._socket.getpeername()[1]
    return next(member for member in ensemble.members if member.client_port == port)


def wait_readable(client: KazooClient, path: str) -> None:
    def poll() -> bool:
        return client.connected and client.retry(client.exists, path) is not None

    wait_until(poll, TIMEOUT_S, f"{path} is read")


@pytest.mark.slow
def test_a_session_outlives_its_member(ensemble: Ensemble, connect: Connect) -> None:
    """The session moves with its ephemeral node and its watch. kazoo reports a lost connection, not a lost session."""
    client, other = connect(), connect()
    states: list[str] = []
    client.add_listener(states.append)
    session = client.client_id
    client.create("/watched", b"before")
    client.create("/mine", b"", ephemeral=True)
    seen: list[bytes] = []
    client.DataWatch("/watched", lambda data, stat: seen.append(data))  # sets the watch again after each reconnect

    member = member_of(ensemble, client)
    member.kill()
    wait_until(lambda: states[-2:] == [KazooState.SUSPENDED, KazooState.CONNECTED], TIMEOUT_S, "reconnected")
    wait_readable(client, "/mine")
    assert member_of(ensemble, client) is not member
    assert client.client_id == session
    assert client.exists("/mine").owner_session_id == session[0]

    other.retry(other.set, "/watched", b"after")
    wait_until(lambda: seen[-1:] == [b"after"], TIMEOUT_S, "the change is seen")
    assert seen == [b"before", b"after"]
    assert KazooState.LOST not in states


def test_sessions_outlive_the_leader(ensemble: Ensemble, connect: Connect) -> None:
    clients = [connect() for _ in range(6)]
    for number, client in enumerate(clients):
        client.create(f"/e{number}", b"", ephemeral=True)
    sessions = [client.client_id for client in clients]
    ensemble.leader().kill()
    # A follower still serves reads until it notices the crash, and only then drops its clients.
    ensemble.leader()
    for number, client in enumerate(clients):
        wait_readable(client, f"/e{number}")
    assert [client.client_id for client in clients] == sessions
    clients[0].retry(clients[0].sync, "/")
    owners = [clients[0].retry(clients[0].exists, f"/e{number}").owner_session_id for number in range(len(clients))]
    assert owners == [session[0] for session in sessions]


@pytest.mark.slow
def test_sessions_and_data_survive_full_restart(ensemble: Ensemble, connect: Connect) -> None:
    client = connect()
    session = client.client_id
    for number in range(50):
        client.create(f"/n{number}", b"%d" % number)
    client.create("/mine", b"", ephemeral=True)
    before = {name: client.get(f"/{name}") for name in client.get_children("/") if name != "zookeeper"}
    for member in ensemble.members:
        member.kill()
    ensemble.start()
    wait_readable(client, "/mine")
    assert client.client_id == session
    assert {name: client.get(f"/{name}") for name in client.get_children("/") if name != "zookeeper"} == before


@pytest.mark.slow
def test_client_is_notified_when_its_session_is_closed(ensemble: Ensemble, connect: Connect) -> None:
    """Another client closes the session at another member. kazoo is rejected, reports LOST and gets a new session."""
    client = connect()
    states: list[str] = []
    client.add_listener(states.append)
    client.create("/mine", b"", ephemeral=True)
    session, password = client.client_id
    member = next(member for member in ensemble.members if member is not member_of(ensemble, client))
    with RawClient(member.host, member.client_port, session=session, password=password) as thief:
        assert thief.handshake.session == session
        thief.call(Op.CLOSE_SESSION)
    wait_until(lambda: states[-2:] == [KazooState.LOST, KazooState.CONNECTED], TIMEOUT_S, "lost, then reconnected")
    assert client.client_id[0] != session
    assert client.exists("/mine") is None


@pytest.mark.slow
def test_read_after_sync_sees_latest_write(ensemble: Ensemble, connect: Connect) -> None:
    """On every member, a sync catches up with all writes that any member acknowledged earlier."""
    writer = connect()
    writer.create("/newest", b"")
    readers = [KazooClient(hosts=member.address) for member in ensemble.members]
    try:
        for reader in readers:
            reader.start(timeout=TIMEOUT_S)
        for number in range(30):
            writer.set("/newest", b"%d" % number)
            for reader in readers:
                reader.sync("/newest")
                assert reader.get("/newest")[0] == b"%d" % number
    finally:
        for reader in readers:
            reader.stop()
            reader.close()
