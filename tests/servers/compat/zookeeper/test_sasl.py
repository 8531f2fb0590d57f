"""SASL (DIGEST-MD5) logins by kazoo and Apache's Java client, with the same results on Quorate and Apache servers."""

import asyncio
import struct
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import AuthFailedError, NoAuthError
from kazoo.handlers.threading import KazooTimeoutError
from kazoo.security import ACL, Id, make_acl
from puresasl.client import SASLClient
from tests.servers.integration.zookeeper.java_cli import command_line
from tests.servers.integration.zookeeper.sasl_ensemble import MODULE, USERS, java_login, logins, quoted
from tests.support.ensembles import OURS, THEIRS, THEIRS_IN_SOAK, Ensemble
from tests.support.limits import TIMEOUT_S
from tests.support.recordings import Recording
from tests.support.zookeeper_wire import RawClient, ServerClosedError, create_body, path_watch_body

from quorate.cli.main import main
from quorate.clients.zookeeper import Client, Reply, WatchedEvent, requests
from quorate.common.jute import Reader, pack_buffer, pack_string
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.registry.curator.ensemble import Ensemble as Registry
from quorate.servers.zookeeper.protocol.constants import AUTH_XID, PING_XID, Code, KeeperState, Op

NULL = b"\xff" * 4


@pytest.fixture(scope="module", params=THEIRS_IN_SOAK)
def ensemble(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ensemble]:
    with logins(request.param, tmp_path_factory.mktemp("sasl"), {}, 3 if request.param == OURS else 1) as found:
        yield found


Connect = Callable[..., KazooClient]


@pytest.fixture
def connect(ensemble: Ensemble) -> Iterator[Connect]:
    """A factory of started kazoo clients. The password defaults to the user's. Without a user there is no login."""
    clients: list[KazooClient] = []

    def make(user: str = "", password: str = "") -> KazooClient:
        options = {"mechanism": "DIGEST-MD5", "username": user, "password": password or USERS.get(user)}
        client = KazooClient(ensemble.addresses, sasl_options=options if user else None)
        clients.append(client)
        client.start(timeout=TIMEOUT_S)
        return client

    yield make
    for client in clients:
        client.stop()
        client.close()


def test_kazoo_users_own_their_nodes(connect: Connect) -> None:
    bob, eve, root, anonymous = connect("bob"), connect("eve"), connect("root"), connect()
    bob.create("/mine", b"1", acl=[ACL(31, Id("auth", ""))])
    assert bob.get_acls("/mine")[0] == [ACL(31, Id("sasl", "bob"))]
    for other in (eve, anonymous):
        other.sync("/mine")  # each client may be connected to a different member
        with pytest.raises(NoAuthError):
            other.get("/mine")
    bob.set_acls("/mine", [make_acl("sasl", "bob", all=True), make_acl("sasl", "eve", read=True)])
    eve.sync("/mine")
    assert eve.get("/mine")[0] == b"1"
    with pytest.raises(NoAuthError):
        eve.set("/mine", b"2")
    # The superuser bypasses ACLs.
    root.set("/mine", b"3")
    bob.sync("/mine")
    assert bob.get("/mine")[0] == b"3"


def test_kazoo_is_rejected_with_wrong_password(connect: Connect) -> None:
    # kazoo reports a timeout if the rejection arrives before the waiting thread has seen the connection.
    with pytest.raises((AuthFailedError, KazooTimeoutError)):
        connect("bob", "nobody's password").exists("/")


def test_apache_java_client_logs_in(ensemble: Ensemble, connect: Connect, tmp_path: Path) -> None:
    jaas = tmp_path / "client.conf"
    jaas.write_text(f"Client {{ {MODULE} required username=bob password={quoted(USERS['bob'])}; }};")
    login = java_login(jaas)
    with command_line(ensemble.addresses, tmp_path / "java.log", login) as java:
        java.type("create /java one sasl:bob:cdrwa", "get /java", "whoami")
        java.wait_for("^one$")
        java.wait_for("^sasl: bob")
        java.quit()
    anonymous = connect()
    anonymous.sync("/java")
    with pytest.raises(NoAuthError):
        anonymous.get("/java")


def test_quorate_client_logs_in(ensemble: Ensemble, connect: Connect) -> None:
    connect("bob").create("/ours", b"1", acl=[make_acl("sasl", "bob", all=True)])
    servers = [(member.host, member.client_port) for member in ensemble.members]

    async def run(password: str) -> list[object]:
        """Return the first event and, if the client is connected, the data that it reads."""
        loop = asyncio.get_running_loop()
        events: asyncio.Queue[WatchedEvent] = asyncio.Queue()
        login = ("sasl", f"bob:{password}".encode())
        client = Client(AsyncioEnvironment(loop), servers, events.put_nowait, credentials=[login])
        client.start()
        found: list[object] = [(await events.get()).state]
        if client.ready:
            response: asyncio.Future[Reply] = loop.create_future()
            client.send(requests.sync("/ours"), lambda reply: None)
            client.send(requests.get_data("/ours"), response.set_result)
            found.append((await response).value[0])
        client.stop()
        while (await events.get()).state != KeeperState.CLOSED:
            pass
        return found

    assert asyncio.run(run(USERS["bob"])) == [KeeperState.SYNC_CONNECTED, b"1"]
    assert asyncio.run(run("nobody's password")) == [KeeperState.AUTH_FAILED]


def test_quorate_commands_and_libraries_log_in(tmp_path: Path) -> None:
    """The member requires every client to authenticate."""
    with logins(OURS, tmp_path, {"sessionRequireClientSASLAuth": "true"}) as server:
        (member,) = server.members
        assert "jaas.conf holds passwords and can be read by everybody" in member.process.output()
        assert main(["backup", "zookeeper", str(member.config), str(tmp_path / "backup")]) == 0

        async def registry() -> None:
            opened = asyncio.Event()
            environment = AsyncioEnvironment(asyncio.get_running_loop())
            servers = [(member.host, member.client_port)]
            credentials = f"sasl:bob:{USERS['bob']}"
            ensemble = Registry(environment, servers, credentials, "/services", lambda *_: None, opened.set)
            ensemble.client.start()
            await opened.wait()
            ensemble.client.stop()

        asyncio.run(asyncio.wait_for(registry(), TIMEOUT_S))


# The server's response to each login, and whether it keeps the connection


def login(
    client: RawClient,
    user: str = "bob",
    password: str = "",
    service: str = "zookeeper",
    change: Callable[[bytes], bytes] = lambda token: token,
) -> tuple[int, bytes]:
    """Log in and return the error code and token of the last response."""
    (challenge,) = client.call(Op.SASL, pack_buffer(b""))
    mechanism = SASLClient("zk-sasl-md5", service, "DIGEST-MD5", username=user, password=password or USERS["bob"])
    token = change(mechanism.process(Reader(challenge.body).buffer()))
    (response,) = client.call(Op.SASL, pack_buffer(token))
    return response.err, response.body


def is_usable(client: RawClient) -> bool:
    """Return whether the connection still serves requests."""
    try:
        return client.call(Op.EXISTS, path_watch_body("/"))[-1].err == 0
    except ServerClosedError:
        return False


REFUSED: dict[str, Callable[[RawClient], tuple[int, bytes]]] = {
    "another password": lambda client: login(client, password="nobody's password"),
    "an unknown user": lambda client: login(client, "mallory", "nobody's password"),
    "another service": lambda client: login(client, service="imap"),
    "no token": lambda client: login(client, change=lambda token: b""),
    "a malformed token": lambda client: login(client, change=lambda token: b'\0=,,"'),
    "a long token": lambda client: login(client, change=lambda token: token + b"," * 10_000),
    "a user twice": lambda client: login(client, change=lambda token: token + b',username="eve"'),
    "to act as another user": lambda client: login(client, change=lambda token: token + b',authzid="root"'),
}


@pytest.mark.parametrize("name", REFUSED)
def test_a_login_is_refused(ensemble: Ensemble, name: str) -> None:
    with RawClient("127.0.0.1", ensemble.members[0].client_port) as client:
        assert REFUSED[name](client) == (Code.AUTH_FAILED, NULL)
        assert not is_usable(client)


def test_token_cannot_be_replayed(ensemble: Ensemble) -> None:
    port = ensemble.members[0].client_port
    tokens: list[bytes] = []

    def kept(token: bytes) -> bytes:
        tokens.append(token)
        return token

    with RawClient("127.0.0.1", port) as client:
        assert login(client, change=kept)[0] == 0
        assert is_usable(client)
        (again,) = client.call(Op.SASL, pack_buffer(tokens[0]))
        assert again.err == Code.AUTH_FAILED
    with RawClient("127.0.0.1", port) as client:
        assert login(client, change=lambda token: tokens[0]) == (Code.AUTH_FAILED, NULL)


# Required authentication

DIGEST = struct.pack(">i", 0) + pack_string("digest") + pack_buffer(b"bob:x")
MODES = {
    "a login by SASL": {"sessionRequireClientSASLAuth": "true", "allowSaslFailedClients": "true"},
    "either of two": {"enforce.auth.enabled": "true", "enforce.auth.schemes": "sasl, digest"},
    "nothing": {"allowSaslFailedClients": "true"},
}


def first_responses(port: int) -> dict[str, tuple[int, int, bool]]:
    """For each kind of first request, return the response's xid and error, and whether the connection stays usable."""
    found = {}
    for name, xid, op, body in (
        ("read", 7, Op.EXISTS, path_watch_body("/")),
        ("write", 7, Op.CREATE, create_body("/none/such")),
        ("ping", PING_XID, Op.PING, b""),
        ("close", 7, Op.CLOSE_SESSION, b""),
        ("digest", AUTH_XID, Op.AUTH, DIGEST),
    ):
        with RawClient("127.0.0.1", port) as client:
            response = client.call(op, body, xid)[-1]
            found[name] = (response.xid, response.err, is_usable(client))
    for name, password in (("login", ""), ("failed login", "x")):
        with RawClient("127.0.0.1", port) as client:
            found[name] = (0, login(client, password=password)[0], is_usable(client))
    return found


@pytest.mark.parametrize("mode", MODES)
def test_required_authentication_matches_apache(mode: str, recording: Recording, tmp_path: Path) -> None:
    def run(kind: str) -> dict[str, tuple[int, int, bool]]:
        (tmp_path / kind).mkdir()
        with logins(kind, tmp_path / kind, MODES[mode]) as server:
            return first_responses(server.members[0].client_port)

    ours = run(OURS)
    assert ours == recording.responses(lambda: run(THEIRS))
    assert ours["login"] == (0, 0, True)
    assert ours["read"] == ((7, 0, True) if mode == "nothing" else (7, Code.SESSION_CLOSED_REQUIRE_SASL_AUTH, False))


def test_session_moves_to_new_connection_only_after_login(tmp_path: Path) -> None:
    login = bytes(4) + pack_string("digest") + pack_string("bob:secret")
    with logins(OURS, tmp_path, {"enforce.auth.enabled": "true", "enforce.auth.schemes": "digest"}, 3) as servers:
        for member in servers.members:
            connect = partial(RawClient, member.host, member.client_port, timeout_ms=40_000, timeout=TIMEOUT_S)
            with connect() as old:
                old.call(Op.AUTH, login, AUTH_XID)
                with connect(session=old.handshake.session, password=old.handshake.password) as new:
                    assert old.call(Op.CREATE, create_body(f"/old{member.sid}"))[-1].err == Code.OK
                    new.call(Op.AUTH, login, AUTH_XID)
                    assert new.call(Op.CREATE, create_body(f"/new{member.sid}"))[-1].err == Code.OK
                    with pytest.raises(ServerClosedError):
                        old.read()
