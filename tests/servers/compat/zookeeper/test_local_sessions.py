"""Local sessions and read-only mode give the same results whichever kind of server leads and follows."""

import struct
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from tests.servers.compat.zookeeper.mixed_ensemble import SETTINGS, call, start
from tests.support.ensembles import OURS, THEIRS, THEIRS_IN_SOAK, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import four_letter_word, wait_until
from tests.support.zookeeper_trees import metrics
from tests.support.zookeeper_wire import (
    RawClient,
    ServerClosedError,
    create_body,
    multi_body,
    path_version_body,
    path_watch_body,
    set_body,
)

from quorate.common.jute import pack_string
from quorate.servers.zookeeper.protocol.constants import EPHEMERAL, Code, Op

LOCAL = {**SETTINGS, "localSessionsEnabled": "true", "maxSessionTimeout": "60000"}
READ_ONLY = {"readonlymode.enabled": "true"}
PAIRS = [(OURS, OURS), (THEIRS, THEIRS), (OURS, THEIRS), (THEIRS, OURS)]
"""The kinds of the follower and of the leader."""
MIXED_IN_CI = [pytest.param(pair, marks=pytest.mark.soak if pair[0] == pair[1] else ()) for pair in PAIRS]
OURS_IN_CI = [pytest.param(pair, marks=pytest.mark.soak if THEIRS in pair else ()) for pair in PAIRS]


@pytest.fixture(scope="module", params=MIXED_IN_CI, ids="-follows-".join)
def ensemble(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ensemble]:
    with _running(request.param, tmp_path_factory.mktemp("local")) as members:
        yield members


@pytest.fixture(params=OURS_IN_CI, ids="-follows-".join)
def own_ensemble(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Ensemble]:
    """An ensemble for a test that replaces the leader."""
    with _running(request.param, tmp_path) as members:
        yield members


@contextmanager
def _running(kinds: tuple[str, str], folder: Path) -> Iterator[Ensemble]:
    """Run two of three members. The second leads, because it has the greater id."""
    settings = {**LOCAL, **READ_ONLY, "localSessionsUpgradingEnabled": "true"}
    with closing(Ensemble([*kinds, OURS], folder, settings, properties=READ_ONLY)) as members:
        _form(members)
        yield members


def _form(ensemble: Ensemble) -> None:
    follower, leader, _ = ensemble.members
    start(follower, leader)
    wait_until(lambda: (follower.mode, leader.mode) == ("follower", "leader"), TIMEOUT_S, "member 2 leads")


def _connect(member: Member, timeout_ms: int = 60_000, read_only: bool = False) -> RawClient:
    return RawClient(member.host, member.client_port, timeout_ms=timeout_ms, read_only=read_only)


def _resume(member: Member, old: RawClient, read_only: bool = False) -> RawClient:
    _, session, password, *_ = old.handshake
    return RawClient(member.host, member.client_port, session=session, password=password, read_only=read_only)


def _synced(client: RawClient) -> int:
    """Return the zxid of the latest write."""
    return client.call(Op.SYNC, pack_string("/"))[-1].zxid


def _write(client: RawClient) -> int:
    reply = client.call(Op.SET_DATA, set_body("/", b""))[-1]
    assert reply.err == 0
    return reply.zxid


def _error(client: RawClient, op: int, body: bytes) -> int:
    return client.call(op, body)[-1].err


@pytest.mark.parametrize("home", [0, 1], ids=["follower", "leader"])
def test_a_local_session_writes_without_a_transaction_of_its_own(ensemble: Ensemble, home: int) -> None:
    member, other = ensemble.members[home], ensemble.members[1 - home]
    with _connect(member) as first:
        before = _write(first)
        with _connect(member) as client:
            assert _write(client) == before + 1
            assert int(metrics(member)["local_sessions"]) >= 2
            assert "Local Session Sets" in four_letter_word(member.host, member.client_port, "dump")
        with _resume(other, client) as moved:
            assert moved.handshake.timeout == 0
        with _resume(member, client) as resumed:
            assert resumed.handshake.session == client.handshake.session
            # The close waits for the write before it.
            xids = [resumed.send(Op.SET_DATA, set_body("/", b"")), resumed.send(Op.CLOSE_SESSION)]
            assert [(frame.xid, frame.err) for frame in resumed.read_until(xids[1])] == [(xid, 0) for xid in xids]
        with _resume(member, client) as closed:
            assert closed.handshake.timeout == 0
        assert _write(first) == before + 3


@pytest.mark.parametrize("in_multi", [False, True])
@pytest.mark.parametrize("home", [0, 1], ids=["follower", "leader"])
def test_an_ephemeral_create_upgrades_the_session(ensemble: Ensemble, home: int, in_multi: bool) -> None:
    member, other = ensemble.members[home], ensemble.members[1 - home]
    body = create_body("/owned", flags=EPHEMERAL)
    op, body = (Op.MULTI, multi_body([(Op.CREATE, body)])) if in_multi else (Op.CREATE, body)
    with _connect(member) as client:
        before = _write(client)
        reply = client.call(op, body)[-1]
        assert (reply.err, reply.zxid) == (0, before + 2)
    with _connect(other) as observer:
        _synced(observer)
        with _resume(other, client) as moved:
            stat = moved.call(Op.EXISTS, path_watch_body("/owned"))[-1].body
            assert struct.unpack_from(">q", stat, 44)[0] == client.handshake.session
            call(moved, Op.CLOSE_SESSION, b"")
        assert _error(observer, Op.EXISTS, path_watch_body("/owned")) == Code.NO_NODE


@pytest.mark.parametrize("home", [0, 1], ids=["follower", "leader"])
def test_silent_sessions_expire(ensemble: Ensemble, home: int) -> None:
    member, path = ensemble.members[home], f"/silent-{home}"

    def is_refused() -> bool:
        try:
            with _resume(member, local) as expired:
                assert expired.handshake.timeout == 0
        except ServerClosedError:
            # While it is still ending the session, Apache's server may close the new connection without a response.
            assert member.kind == THEIRS
            return False
        return True

    with _connect(member) as observer, _connect(member, 3000) as upgraded:
        call(upgraded, Op.CREATE, create_body(path, flags=EPHEMERAL))
        before = _synced(observer)
        with _connect(member, 1000) as local, pytest.raises(ServerClosedError):
            local.read()
        wait_until(is_refused, TIMEOUT_S, "the refusal of the expired session")
        wait_until(lambda: _error(observer, Op.EXISTS, path_watch_body(path)) == Code.NO_NODE, TIMEOUT_S, "the expiry")
        assert _synced(observer) == before + 1


def test_a_member_without_a_quorum_serves_read_only_clients(own_ensemble: Ensemble) -> None:
    member, leader, spare = own_ensemble.members
    with _connect(member) as local, _connect(member) as upgraded:
        call(upgraded, Op.CREATE, create_body("/kept", b"data", flags=EPHEMERAL))
        last = _synced(local)
    leader.kill()
    wait_until(lambda: four_letter_word(member.host, member.client_port, "isro") == "ro", TIMEOUT_S, "read-only mode")
    assert (member.mode, member.zxid) == ("read-only", last)
    assert "\nREAD-ONLY mode; " in four_letter_word(member.host, member.client_port, "srvr")
    assert metrics(member)["server_state"] == "read-only"

    with pytest.raises(ServerClosedError):
        _connect(member)
    with pytest.raises(ServerClosedError):
        _resume(member, upgraded, read_only=True)
    with pytest.raises(ServerClosedError):
        RawClient(member.host, member.client_port, last_zxid=last + 1, read_only=True)
    with _resume(member, local, read_only=True) as expired:
        assert expired.handshake.timeout == 0

    with _connect(member, read_only=True) as leaving:
        call(leaving, Op.CLOSE_SESSION, b"")
    with _connect(member, read_only=True) as client:
        assert client.read_only
        for op, body in (
            (Op.CREATE, create_body("/new")),
            (Op.CREATE2, create_body("/new", flags=EPHEMERAL)),
            (Op.SET_DATA, set_body("/kept", b"")),
            (Op.DELETE, path_version_body("/kept")),
            (Op.SYNC, pack_string("/")),
            (Op.MULTI, multi_body([(Op.CHECK, path_version_body("/"))])),
        ):
            assert client.call(op, body)[-1][1:] == (last, Code.NOT_READ_ONLY, b"")
        assert client.call(Op.GET_DATA, path_watch_body("/kept"))[-1].body.startswith(pack_string("data"))
        spare.start()
        with pytest.raises(ServerClosedError):
            client.read()
    wait_until(lambda: member.mode == "leader", TIMEOUT_S, "the quorum is back")
    with _resume(member, client) as expired:
        assert expired.handshake.timeout == 0
    with _resume(member, upgraded) as resumed:
        assert not resumed.read_only
        call(resumed, Op.EXISTS, path_watch_body("/kept"))


@pytest.mark.parametrize("kinds", OURS_IN_CI, ids="-follows-".join)
def test_without_upgrading_a_local_session_creates_no_ephemeral_node(
    kinds: tuple[str, str], tmp_path_factory: pytest.TempPathFactory
) -> None:
    ensemble = Ensemble([*kinds, OURS], tmp_path_factory.mktemp("plain"), LOCAL)
    body = create_body("/owned", flags=EPHEMERAL)
    try:
        _form(ensemble)
        for member, in_multi in zip(
            ensemble.members, (Code.SESSION_EXPIRED, Code.EPHEMERAL_ON_LOCAL_SESSION), strict=False
        ):
            with _connect(member) as client:
                before = _write(client)
                assert _error(client, Op.CREATE, body) == Code.EPHEMERAL_ON_LOCAL_SESSION
                reply = client.call(Op.MULTI, multi_body([(Op.CREATE, body)]))[-1]
                assert (reply.err, struct.unpack_from(">i", reply.body, 9)[0]) == (0, in_multi)
                assert _write(client) == before + 3
    finally:
        ensemble.close()


@pytest.mark.parametrize("kind", THEIRS_IN_SOAK)
def test_a_read_only_member_that_missed_an_upgrade_expires_only_an_unaware_client(
    kind: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    settings = {**LOCAL, **READ_ONLY, "localSessionsUpgradingEnabled": "true"}
    ensemble = Ensemble([kind, OURS, OURS], tmp_path_factory.mktemp("stale"), settings, properties=READ_ONLY)
    stale, leader, spare = ensemble.members
    try:
        _form(ensemble)
        start(spare)
        wait_until(lambda: spare.mode == "follower", TIMEOUT_S, "member 3 follows")
        stale.stop()
        with _connect(leader) as client:
            call(client, Op.CREATE, create_body("/owned", flags=EPHEMERAL))
            seen = _synced(client)
        leader.kill()
        spare.kill()
        start(stale)
        wait_until(lambda: stale.mode == "read-only", TIMEOUT_S, "read-only mode")
        _, session, password, *_ = client.handshake
        with pytest.raises(ServerClosedError):
            RawClient(stale.host, stale.client_port, session=session, password=password, last_zxid=seen, read_only=True)
        with _resume(stale, client, read_only=True) as unaware:
            assert unaware.handshake.timeout == 0
    finally:
        ensemble.close()
