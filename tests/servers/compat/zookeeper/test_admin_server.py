"""The admin server of Apache ZooKeeper 3.10 and of Quorate: fields, authorization, snapshots, restores and limits."""

import http.client
import json
import re
import ssl
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import trustme
from tests.servers.compat.zookeeper import differential_scripts as d
from tests.servers.compat.zookeeper.script_runner import Step
from tests.support.clock import time_option
from tests.support.ensembles import OURS, THEIRS, THEIRS_IN_SOAK, Ensemble, Member
from tests.support.key_stores import PASSWORD, Holder, java_name
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, free_ports, wait_until
from tests.support.recordings import Original, Recording
from tests.support.zookeeper_trees import metrics
from tests.support.zookeeper_wire import Frame, RawClient, ServerClosedError

from quorate.common.jute import Reader
from quorate.servers.zookeeper.admin.commands import COMMANDS
from quorate.servers.zookeeper.persistence.snapshot import is_fuzzy, load_unnamed_snapshot
from quorate.servers.zookeeper.protocol.constants import Code, Op

OWNER = "digest root:secret"
ROOT_ACL = [(31, "digest", d.digest("root", "secret")), (15, "world", "anyone")]
SETTINGS = {
    "admin.enableServer": "true",
    "admin.serverAddress": "127.0.0.1",
    "admin.rateLimiterIntervalInMS": "0",
    "DigestAuthenticationProvider.superDigest": d.digest("super", "top"),
    "extendedTypesEnabled": "true",
    "multiRead.maxOps": "3",
    "multiRead.maxResponseBytes": "10",
    "znode.container.checkIntervalMs": "50",
    "znode.container.maxNeverUsedIntervalMs": "1",
}
PROPERTIES = {key: value for key, value in SETTINGS.items() if key.startswith("znode.")}


class Result(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def fields(self) -> dict[str, Any]:
        return dict(json.loads(self.body))


class Server(NamedTuple):
    member: Member
    admin_port: int
    tls: ssl.SSLContext | None = None

    def command(self, name: str, body: bytes | None = None, authorization: str | None = OWNER) -> Result:
        """Run an admin command, with POST if it has a body."""
        connection = http.client.HTTPConnection("127.0.0.1", self.admin_port, timeout=TIMEOUT_S)
        if self.tls is not None:
            connection = http.client.HTTPSConnection("127.0.0.1", self.admin_port, timeout=TIMEOUT_S, context=self.tls)
        try:
            headers = {} if authorization is None else {"Authorization": authorization}
            connection.request("GET" if body is None else "POST", f"/commands/{name}", body, headers)
            response = connection.getresponse()
            return Result(response.status, response.headers, response.read())
        finally:
            connection.close()

    def snapshot(self, query: str = "", authorization: str = OWNER) -> Result:
        """Take a snapshot. Even with an interval of 0, Apache allows only one in a millisecond."""
        results: list[Result] = []

        def allowed() -> bool:
            results.append(self.command(f"snapshot{query}", authorization=authorization))
            return results[-1].status != 429

        wait_until(allowed, 30, "the rate limit allows a snapshot")
        return results[-1]

    def run(self, *steps: Step) -> list[Frame]:
        """Send the requests in one session, and return their responses."""
        with RawClient(self.member.host, self.member.client_port) as client:
            frames = [client.call(int(step.op), step.body, step.xid)[-1] for step in steps]
            client.call(Op.CLOSE_SESSION)
        return frames

    def data(self, path: str) -> bytes | None:
        (frame,) = self.run(d.get("", path))
        return None if frame.err == Code.NO_NODE else Reader(frame.body).buffer()


def configured(kinds: list[str], folder: Path, changes: dict[str, str | None]) -> tuple[Ensemble, Server]:
    """Return a stopped ensemble, and its first member, which alone has the settings. None omits a setting."""
    ensemble = Ensemble(kinds, folder, properties=PROPERTIES)
    member, (port,) = ensemble.members[0], free_ports(1)
    settings = {**SETTINGS, "admin.serverPort": str(port), **changes}
    lines = [f"{key}={value}\n" for key, value in settings.items() if value is not None]
    member.config.write_text(member.config.read_text().replace("admin.enableServer=false\n", "".join(lines)))
    return ensemble, Server(member, port)


@contextmanager
def running(kind: str, folder: Path) -> Iterator[Server]:
    """Run a standalone server. Only ``OWNER`` has all permissions on the root."""
    ensemble, server = configured([kind], folder, {})
    with ensemble:
        assert server.run(d.set_acl("", "/", ROOT_ACL))[0].err == 0
        yield server


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with running(OURS, tmp_path_factory.mktemp("ours")) as server:
        yield server


@pytest.fixture(scope="module")
def theirs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with running(THEIRS, tmp_path_factory.mktemp("theirs")) as server:
        yield server


@pytest.fixture(scope="module")
def apache(recording: Recording, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original[Server]]:
    with Original(recording, lambda: running(THEIRS, tmp_path_factory.mktemp("recorded"))) as original:
        yield original


@pytest.fixture(params=THEIRS_IN_SOAK)
def server(request: pytest.FixtureRequest) -> Server:
    found: Server = request.getfixturevalue("ours" if request.param == OURS else "theirs")
    return found


def test_both_list_the_same_commands(ours: Server, apache: Original[Server]) -> None:
    def page(server: Server) -> list[bytes]:
        return server.command("").body.splitlines(keepends=True)

    assert page(ours) == apache.responses(page)


@pytest.mark.parametrize("name", sorted(COMMANDS.keys() - {"environment", "monitor", "system_properties"}))
def test_commands_have_the_same_fields(ours: Server, apache: Original[Server], name: str) -> None:
    def shape(server: Server) -> object:
        fields = server.command(name).fields
        return {"fields": sorted(fields), "error": fields["error"], "stats": sorted(fields.get("server_stats", {}))}

    assert shape(ours) == apache.responses(shape)


def test_metrics_have_the_same_names(ours: Server, apache: Original[Server]) -> None:
    omitted = (ROOT / "tests/servers/unit/zookeeper/admin/testdata/mntr-omitted.txt").read_text().splitlines()
    names = apache.responses(
        lambda server: sorted(name for name in metrics(server.member) if not name.endswith("_per_namespace"))
    )
    missing = {re.sub(r"^(avg|min|max|cnt|sum|p\d+)_", "", name) for name in names - metrics(ours.member).keys()}
    assert missing.difference(omitted) == set()


def test_requests_and_ttl_nodes_are_counted(server: Server) -> None:
    before = metrics(server.member)
    with RawClient(server.member.host, server.member.client_port) as client:
        client.ping()
        # The read waits for the write before it.
        for step in (d.ttl("", "/ttl", 3_600_000), d.get("", "/ttl"), d.delete("", "/ttl")):
            client.send(int(step.op), step.body)
        client.call(Op.CLOSE_SESSION)
    after = metrics(server.member)
    names = [f"op_count_{name}" for name in ("create_session", "create", "get_data", "delete", "close_session")]
    names += ["ttl_node_created_count", "ttl_node_deleted_count"]
    assert {name: int(after[name]) - int(before[name]) for name in names} == dict.fromkeys(names, 1)
    assert int(after["op_count_ping"]) > int(before["op_count_ping"])


def test_multi_read_limits(server: Server) -> None:
    server.run(d.create("", "/five", b"12345"), d.create("", "/five/a"))
    data, children, missing = (Op.GET_DATA, "/five"), (Op.GET_CHILDREN, "/five"), (Op.GET_DATA, "/none")
    reads = [(data, children, missing), (data, data, children), (missing,) * 4]
    frames = server.run(*[d.multi_read("", *parts) for parts in reads])
    assert [frame.err for frame in frames] == [0, Code.BAD_ARGUMENTS, Code.BAD_ARGUMENTS]


def test_a_container_that_is_never_used_is_removed(server: Server) -> None:
    assert server.run(d.container("", "/unused"))[0].err == 0
    wait_until(lambda: server.data("/unused") is None, 30, "the container is removed")


@pytest.mark.parametrize(
    ("authorization", "status", "error"),
    [
        (None, 401, "Auth info is missing for the command"),
        ("digest", 401, "Not authenticated"),
        ("digest root:secret more", 401, "Not authenticated"),
        ("Basic cm9vdDpzZWNyZXQ=", 401, "Not authenticated"),
        ("x509", 401, "Not authenticated"),
        ("digest root:wrong", 403, "Not authorized"),
        ("ip", 403, "Not authorized"),
    ],
)
def test_privileged_commands_need_every_permission_on_the_root(
    server: Server, authorization: str | None, status: int, error: str
) -> None:
    for name, body in (("snapshot", None), ("restore", b"x"), ("shed", b'{"percentage": 100}')):
        result = server.command(name, body, authorization)
        assert (result.status, result.fields["error"]) == (status, error)


def test_snapshot_is_saved_and_streamed(server: Server) -> None:
    server.run(d.create("", "/saved", b"data"))
    zxid = server.member.zxid
    saved = server.snapshot("?streaming=false", "digest super:top")
    file = server.member.folder / "version-2" / f"snapshot.{zxid:x}"
    assert (saved.status, saved.fields) == (200, {"command": "snapshot", "error": None})
    assert (saved.headers["last_zxid"], saved.headers["snapshot_size"]) == (hex(zxid), str(file.stat().st_size))
    streamed = server.snapshot()
    assert streamed.headers["content-type"] == "application/octet-stream"
    assert (streamed.headers["last_zxid"], streamed.headers["snapshot_size"]) == (hex(zxid), str(len(streamed.body)))
    tree = load_unnamed_snapshot(streamed.body, "download")
    assert (tree.last_zxid, tree.nodes["/saved"].data, is_fuzzy(tree)) == (zxid, b"data", False)


def test_shed_connections(server: Server) -> None:
    for body in (b"", b"{}", b"{", b'{"percentage": 101}'):
        assert server.command("shed", body).status == 400
    with RawClient(server.member.host, server.member.client_port) as client:
        assert server.command("shed_connections", b'{"percentage": 0}').fields["connections_shed"] == 0
        client.ping()
        fields = server.command("shed_connections", b'{"percentage": 100}').fields
        assert fields.pop("connections_shed") >= 1
        assert fields == {"percentage_requested": 100, "command": "shed_connections", "error": None}
        with pytest.raises(ServerClosedError):
            client.ping()
    session, password = client.handshake.session, client.handshake.password
    with RawClient(server.member.host, server.member.client_port, session=session, password=password) as again:
        assert again.call(Op.CLOSE_SESSION)[-1].err == 0


def test_a_truncated_snapshot_changes_nothing(server: Server) -> None:
    snapshot = server.snapshot().body
    server.run(d.create("", "/kept", b"kept"))
    assert server.command("restore", snapshot[: len(snapshot) // 2]).status == 500
    assert server.data("/kept") == b"kept"
    assert metrics(server.member)["restore_error_count"] == "1"


def test_each_restores_the_snapshot_of_the_other(ours: Server, theirs: Server) -> None:
    servers = {THEIRS: theirs, OURS: ours}
    for kind, server in servers.items():
        server.run(d.create("", "/origin", kind.encode()))
    snapshots = {kind: server.snapshot().body for kind, server in servers.items()}
    for kind, other in ((OURS, THEIRS), (THEIRS, OURS)):
        result = servers[kind].command("restore", snapshots[other])
        assert (result.status, set(result.fields)) == (200, {"last_zxid", "command", "error"})
        assert load_unnamed_snapshot(servers[kind].snapshot().body, kind).nodes["/origin"].data == other.encode()
    assert servers[OURS].data("/origin") == THEIRS.encode()


def test_a_certificate_authorizes(tmp_path: Path) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    host, owner, other = (Holder(authority, tmp_path, name) for name in ("server", "owner", "other"))
    settings: dict[str, str | None] = {
        "admin.forceHttps": "true",
        "admin.needClientAuth": "true",
        "authProvider.x509": "org.apache.zookeeper.server.auth.X509AuthenticationProvider",
        "ssl.quorum.keyStore.location": str(host.p12),
        "ssl.quorum.keyStore.password": PASSWORD,
        "ssl.quorum.trustStore.location": str(tmp_path / "ca.pem"),
    }
    ensemble, server = configured([OURS], tmp_path, settings)
    with ensemble:
        acl = [(31, "x509", java_name(owner))]
        frames = server.run(*[d.create("", f"/{name}", bytes(1_000_000)) for name in "ab"], d.set_acl("", "/", acl))
        assert {frame.err for frame in frames} == {0}
        snapshot = b""
        for holder, status in ((owner, 200), (other, 403)):
            context = ssl.create_default_context(cafile=tmp_path / "ca.pem")
            context.load_cert_chain(holder.pem, holder.key)
            secure = server._replace(tls=context)
            result = secure.snapshot(authorization="x509")
            snapshot = snapshot or result.body
            assert (result.status, secure.command("restore", snapshot, "x509").status) == (status, status)


def test_a_restore_is_durable_and_reuses_no_numbers(tmp_path: Path) -> None:
    ensemble, server = configured([OURS], tmp_path, {})
    large = [d.create("", f"/large{number}", bytes(1_000_000)) for number in range(70)]
    with ensemble:
        server.run(d.create("", "/a", b"old"), *large)
        with RawClient(server.member.host, server.member.client_port) as client:
            client.call(Op.CREATE, d.create("", "/lock", flags=1).body)
            snapshot = server.snapshot().body
            seen = [0]
            for _ in range(2):
                (written,) = server.run(d.put("", "/a", b"new"))
                seen.append(struct.unpack_from(">i", written.body, 32)[0])
                with RawClient(server.member.host, server.member.client_port) as busy:
                    for _ in range(500):
                        busy.send(Op.SET_DATA, d.put("", "/a", b"in flight").body)
                    assert server.command("restore", snapshot).fields["last_zxid"] > written.zxid
                assert (server.data("/a"), server.data("/lock")) == (b"old", None)
                stale = server.run(*[d.put("", "/a", b"stale", version) for version in seen])
                assert {frame.err for frame in stale} == {Code.BAD_VERSION}
            with pytest.raises(ServerClosedError):
                client.ping()
        server.run(d.create("", "/after", b"after"))
        server.member.kill()
        ensemble.start()
        assert (server.data("/a"), server.data("/after")) == (b"old", b"after")
        assert server.command("restore", snapshot[: 2 << 20], authorization=None).status == 401
        assert server.command("shed", snapshot[: 2 << 20]).status == 413
        assert server.member.stop() == 0  # Closing the ensemble sends two signals, which is logged as an error.
    assert "ERROR" not in server.member.process.output()


def test_a_later_snapshot_of_the_same_epoch_is_restored_to_a_later_epoch(tmp_path: Path) -> None:
    ensemble, server = configured([OURS], tmp_path, {})
    with ensemble:
        older = server.snapshot().body
        server.run(d.create("", "/a", b"data"))
        first, second = [
            server.command("restore", body).fields["last_zxid"] for body in (older, server.snapshot().body)
        ]
        assert second >> 32 > first >> 32


def test_an_ensemble_is_restored_offline_from_a_downloaded_snapshot(tmp_path: Path) -> None:
    ensemble, server = configured([OURS] * 2, tmp_path / "old", {})
    with ensemble:
        server.run(d.create("", "/a", b"data"))
        snapshot = server.snapshot(authorization="ip").body
        refused = server.command("restore", snapshot)
        assert (refused.status, "quorate restore" in refused.fields["error"]) == (501, True)
    (tmp_path / "download").write_bytes(snapshot)
    ensemble, server = configured([OURS] * 2, tmp_path / "new", {})
    when = time_option()
    for member in ensemble.members:
        subprocess.run(
            [sys.executable, "-m", "quorate", "restore", "zookeeper", member.config, tmp_path / "download", when],
            check=True,
        )
    with ensemble:
        assert server.data("/a") == b"data"


@pytest.mark.parametrize(
    ("changes", "statuses"),
    [
        ({"admin.snapshot.enabled": "false", "admin.restore.enabled": "false"}, [503, 503, 503, 503]),
        ({"admin.rateLimiterIntervalInMS": "3600000"}, [200, 429, 500, 429]),
    ],
    ids=["disabled", "rate-limited"],
)
def test_snapshot_and_restore_are_refused(tmp_path: Path, changes: dict[str, str | None], statuses: list[int]) -> None:
    ensemble, server = configured([OURS], tmp_path, changes)
    with ensemble:
        calls = [("snapshot", None), ("snapshot", None), ("restore", b"x"), ("restore", b"x")]
        assert [server.command(*call).status for call in calls] == statuses
        counts = metrics(server.member)
        assert (
            counts["snapshot_rate_limited_count"] == counts["restore_rate_limited_count"] == str(int(429 in statuses))
        )


def test_an_open_root_grants_nothing_if_clients_must_log_in(tmp_path: Path) -> None:
    required = {"enforce.auth.enabled": "true", "enforce.auth.schemes": "digest", "skipACL": "yes"}
    ensemble, server = configured([OURS], tmp_path, dict(required))
    with ensemble:
        assert [server.snapshot(authorization=given).status for given in ("ip", OWNER)] == [403, 403]
        assert server.snapshot(authorization="digest super:top").status == 200
