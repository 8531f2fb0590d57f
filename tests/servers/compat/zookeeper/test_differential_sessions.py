"""Compares session behavior of Apache ZooKeeper 3.10 and Quorate: reconnects, old connections and cleanup.

These scenarios need more than one request and response: two connections of one session, expiry, passwords, and zxids
from the future. Each scenario returns a transcript, and the transcripts of both servers must be equal.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.support.ensembles import OURS, THEIRS, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.recordings import Original, Recording
from tests.support.zookeeper_wire import (
    RawClient,
    ServerClosedError,
    create_body,
    path_watch_body,
    set_body,
    strings_body,
)

from quorate.common.jute import pack_string
from quorate.servers.zookeeper.protocol.constants import Code, Op

SETTINGS = {"tickTime": "500", "initLimit": "40", "syncLimit": "10"}
Transcript = list[str]


class Pair:
    """Two members of one ensemble (``home`` is a follower), or one standalone server in both roles."""

    def __init__(self, ensemble: Ensemble) -> None:
        self.members = [*ensemble.members]
        self.home = next(member for member in self.members if member.mode in ("follower", "standalone"))
        self.other = next((member for member in self.members if member is not self.home), self.home)


@pytest.fixture(scope="module", params=[1, 3], ids=["standalone", "ensemble"])
def members(request: pytest.FixtureRequest) -> int:
    return int(request.param)


@pytest.fixture(scope="module")
def ours(members: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with running([OURS] * members, tmp_path_factory.mktemp("ours")) as pair:
        yield pair


@pytest.fixture(scope="module")
def apache(members: int, recording: Recording, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original[Pair]]:
    with Original(recording, lambda: running([THEIRS] * members, tmp_path_factory.mktemp("theirs"))) as original:
        yield original


@contextmanager
def running(kinds: list[str], folder: Path) -> Iterator[Pair]:
    with Ensemble(kinds, folder, settings=SETTINGS) as ensemble:
        yield Pair(ensemble)


def attach(member: Member, client: RawClient, **options: bytes | int) -> RawClient:
    shake = client.handshake
    wanted = {"session": shake.session, "password": shake.password, **options}
    # the options are RawClient's
    return RawClient(member.host, member.client_port, timeout_ms=shake.timeout, **wanted)  # type: ignore[arg-type]


def fresh(member: Member, timeout_ms: int = 8000) -> RawClient:
    return RawClient(member.host, member.client_port, timeout_ms=timeout_ms)


def error_of(client: RawClient, op: int, body: bytes = b"") -> str:
    try:
        return str(client.call(op, body)[-1].err)
    except ServerClosedError:
        return "closed"


def next_event(client: RawClient) -> str:
    """Wait for the server's next action without sending a request: "closed" or the xid of a frame."""
    try:
        return f"frame {client.read().xid}"
    except ServerClosedError:
        return "closed"


def exists(client: RawClient, path: str) -> str:
    client.call(Op.SYNC, pack_string(path))
    return error_of(client, Op.EXISTS, path_watch_body(path))


def moved(pair: Pair) -> Transcript:
    """The session moves to another member, and then the old connection sends a write."""
    old = fresh(pair.home)
    transcript = [error_of(old, Op.CREATE, create_body("/moved", b"", None, 1))]
    new = attach(pair.other, old)
    transcript.append(f"same {new.handshake.session == old.handshake.session} {new.handshake.timeout}")
    transcript.append("new " + error_of(new, Op.SET_DATA, set_body("/moved", b"new")))
    transcript.append("old " + error_of(old, Op.SET_DATA, set_body("/moved", b"old")))
    transcript.append("new " + error_of(new, Op.SET_DATA, set_body("/moved", b"new")))
    transcript.append("close " + error_of(new, Op.CLOSE_SESSION))
    transcript.append("after " + next_event(new))
    with fresh(pair.home) as another:
        transcript.append("gone " + exists(another, "/moved"))
    old.close()
    return transcript


def wrong_password(pair: Pair) -> Transcript:
    """A wrong password is rejected, and the session survives."""
    client = fresh(pair.home)
    transcript = [error_of(client, Op.CREATE, create_body("/kept", b"", None, 1))]
    for member in (pair.home, pair.other):
        for password in (b"\1" * 16, b"", b"short"):
            try:
                thief = attach(member, client, password=password)
                transcript.append(
                    f"{thief.handshake.session} {thief.handshake.timeout} {thief.handshake.password.hex()}"
                )
                transcript.append(next_event(thief))
                thief.close()
            except ServerClosedError:
                transcript.append("closed at once")
    again = attach(pair.home, client)
    transcript.append(f"same {again.handshake.session == client.handshake.session}")
    transcript.append(error_of(again, Op.SET_DATA, set_body("/kept", b"x")))
    transcript.append(error_of(again, Op.CLOSE_SESSION))
    return transcript


def expired(pair: Pair) -> Transcript:
    """Without pings the session expires: its ephemerals are deleted, watches fire, and it cannot be resumed."""
    transcript: Transcript = []
    watcher = fresh(pair.other)
    client = fresh(pair.home, 1000)
    transcript.append(f"timeout {client.handshake.timeout}")
    for path in ("/expired-a", "/expired-b"):
        transcript.append(error_of(client, Op.CREATE, create_body(path, b"", None, 1)))
    watcher.call(Op.SYNC, pack_string("/expired-b"))
    transcript.append(error_of(watcher, Op.EXISTS, path_watch_body("/expired-b", True)))
    transcript.append("client " + next_event(client))
    transcript.append(f"watcher {next_event(watcher)}")
    transcript += [exists(watcher, path) for path in ("/expired-a", "/expired-b")]
    try:
        again = attach(pair.home, client)
        transcript.append(f"{again.handshake.session} {again.handshake.timeout} {next_event(again)}")
    except ServerClosedError:
        transcript.append("closed at once")
    transcript.append(error_of(watcher, Op.CLOSE_SESSION))
    return transcript


def future(pair: Pair) -> Transcript:
    """A client whose last zxid is ahead of the server is disconnected, and its session survives."""
    client = fresh(pair.home)
    transcript = []
    for zxid in (1 << 60, (1 << 62) + 5):
        try:
            ahead = attach(pair.home, client, last_zxid=zxid)
            transcript.append(f"taken {ahead.handshake.session == client.handshake.session}")
            ahead.close()
        except ServerClosedError:
            transcript.append("closed")
    transcript.append(error_of(client, Op.EXISTS, path_watch_body("/")))
    transcript.append(error_of(client, Op.CLOSE_SESSION))
    return transcript


def timeouts(pair: Pair) -> Transcript:
    """Timeouts are negotiated between 2 and 20 ticks. On a reconnect, the newly requested timeout applies."""
    transcript = []
    for requested in (1, 999, 1000, 1001, 5000, 9999, 10_000, 10_001, 60_000):
        with fresh(pair.home, requested) as client:
            transcript.append(f"{requested}: {client.handshake.timeout}")
            error_of(client, Op.CLOSE_SESSION)
    client = fresh(pair.home, 4000)
    shake = client.handshake
    for requested in (2000, 9000, 50_000):
        client.close()
        client = RawClient(
            pair.other.host,
            pair.other.client_port,
            timeout_ms=requested,
            session=shake.session,
            password=shake.password,
        )
        transcript.append(f"again {requested}: {client.handshake.timeout}")
    transcript.append(error_of(client, Op.CLOSE_SESSION))
    return transcript


def watches_do_not_move(pair: Pair) -> Transcript:
    """A watch belongs to its connection. setWatches restores it and immediately fires the missed events."""
    client, other = fresh(pair.home), fresh(pair.other)
    transcript = [error_of(other, Op.CREATE, create_body("/wm", b"1"))]
    client.call(Op.SYNC, pack_string("/wm"))
    seen = client.call(Op.GET_DATA, path_watch_body("/wm", True))[-1].zxid
    client.close()
    transcript.append(error_of(other, Op.SET_DATA, set_body("/wm", b"2")))
    client = attach(pair.other, client)
    body = seen.to_bytes(8, "big") + strings_body(["/wm"]) + strings_body(["/wm-none"]) + strings_body([])
    transcript += [f"{frame.xid} {frame.err} {frame.body.hex()}" for frame in client.call(Op.SET_WATCHES, body, -8)]
    transcript.append(error_of(other, Op.CREATE, create_body("/wm-none")))
    transcript += [f"{frame.xid} {frame.err} {frame.body.hex()}" for frame in client.ping()]
    transcript += [error_of(other, Op.DELETE, pack_string(path) + b"\xff" * 4) for path in ("/wm", "/wm-none")]
    transcript += [f"{frame.xid} {frame.err}" for frame in client.ping()]
    transcript += [error_of(each, Op.CLOSE_SESSION) for each in (client, other)]
    return transcript


def watched_node_recreated(pair: Pair) -> Transcript:
    """A node with a data watch and a child watch is deleted and created again while the client is away."""
    client, other = fresh(pair.home), fresh(pair.other)
    seen = client.call(Op.CREATE, create_body("/wr"))[-1].zxid
    client.close()
    delete = pack_string("/wr") + b"\xff" * 4
    transcript = [error_of(other, Op.DELETE, delete), error_of(other, Op.CREATE, create_body("/wr"))]
    client = attach(pair.other, client)
    body = seen.to_bytes(8, "big") + strings_body(["/wr"]) + strings_body([]) + strings_body(["/wr"])
    frames = client.call(Op.SET_WATCHES, body, -8)
    assert [int.from_bytes(event.body[:4]) for event in frames[:-1]] == [3, 4], "NodeDataChanged, NodeChildrenChanged"
    transcript.append(error_of(other, Op.DELETE, delete))
    transcript += [error_of(each, Op.CLOSE_SESSION) for each in (client, other)]
    return transcript


def closed_in_a_pipeline(pair: Pair) -> Transcript:
    """closeSession is pipelined behind another request."""
    client = fresh(pair.home)
    xids = [client.send(Op.CREATE, create_body("/cp", b"", None, 1)), client.send(Op.CLOSE_SESSION)]
    transcript = []
    try:
        while True:
            frame = client.read()
            transcript.append(f"{frame.xid in xids} {frame.err}")
    except ServerClosedError:
        transcript.append("closed")
    with fresh(pair.other) as other:
        transcript.append(exists(other, "/cp"))
        error_of(other, Op.CLOSE_SESSION)
    return transcript


SCENARIOS: list[Callable[[Pair], Transcript]] = [
    moved,
    wrong_password,
    expired,
    future,
    timeouts,
    watches_do_not_move,
    watched_node_recreated,
    closed_in_a_pipeline,
]


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
def test_sessions_match_apache(ours: Pair, apache: Original[Pair], scenario: Callable[[Pair], Transcript]) -> None:
    expected = apache.responses(scenario)
    assert scenario(ours) == expected
    assert len(expected) >= 3


def test_ephemeral_expires_while_its_member_is_down(recording: Recording, tmp_path: Path) -> None:
    """The member with the connection dies, and the leader expires the session."""

    def run(kind: str) -> Transcript:
        with Ensemble([kind] * 3, tmp_path / kind, settings=SETTINGS) as ensemble:
            leader = ensemble.leader()
            home = next(member for member in ensemble.members if member is not leader)
            client = fresh(home, 2000)
            seen = [error_of(client, Op.CREATE, create_body("/orphan", b"", None, 1))]
            home.kill()
            seen.append(next_event(client))
            with fresh(leader) as other:
                seen.append(exists(other, "/orphan"))
                wait_until(lambda: exists(other, "/orphan") == str(int(Code.NO_NODE)), TIMEOUT_S, "expired")
                error_of(other, Op.CLOSE_SESSION)
            return seen

    assert run(OURS) == recording.responses(lambda: run(THEIRS))
