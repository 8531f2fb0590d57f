"""Settings of zoo.cfg whose effect is visible to clients."""

import shutil
import socket
import struct
from pathlib import Path

import pytest
from tests.support.clusters import running_cluster, zookeeper_spec
from tests.support.ensembles import OURS, Ensemble
from tests.support.processes import four_letter_word, wait_until
from tests.support.zookeeper_wire import RawClient, ServerClosedError, create_body, path_version_body, path_watch_body

from quorate.cli.main import main
from quorate.common.address import split_host_port
from quorate.servers.zookeeper.protocol.constants import CONTAINER, PERSISTENT_WITH_TTL, Code, Op

pytestmark = pytest.mark.slow


def test_leader_serves_no_rejects_clients_at_leader() -> None:
    with running_cluster(zookeeper=zookeeper_spec(3, {"leaderServes": "no"})) as cluster:
        with pytest.raises(ServerClosedError):
            RawClient(*split_host_port(cluster.zookeeper.leader.address))
        for member in cluster.zookeeper.followers:
            with RawClient(*split_host_port(member.address)) as client:
                assert client.call(Op.EXISTS, path_watch_body("/"))[-1].err == 0


def test_containers_and_ttl_nodes_are_reaped() -> None:
    settings = {"znode.container.checkIntervalMs": "200", "extendedTypesEnabled": "true"}
    with running_cluster(zookeeper=zookeeper_spec(1, settings)) as cluster:
        where = split_host_port(cluster.zookeeper.hosts)
        with RawClient(*where) as client:

            def error_of(op: int, body: bytes) -> int:
                return client.call(op, body)[-1].err

            assert error_of(Op.CREATE_CONTAINER, create_body("/used", flags=CONTAINER)) == 0
            assert error_of(Op.CREATE_CONTAINER, create_body("/fresh", flags=CONTAINER)) == 0
            assert error_of(Op.CREATE, create_body("/used/child")) == 0
            assert error_of(Op.DELETE, path_version_body("/used/child")) == 0
            ttl = create_body("/ttl", flags=PERSISTENT_WITH_TTL) + struct.pack(">q", 100)
            assert error_of(Op.CREATE_TTL, ttl) == 0

            def reaped() -> bool:
                return all(error_of(Op.EXISTS, path_watch_body(path)) == Code.NO_NODE for path in ("/used", "/ttl"))

            wait_until(reaped, 60, "both are reaped")
            assert error_of(Op.EXISTS, path_watch_body("/fresh")) == 0, "never had a child"


def test_connections_per_address_are_bounded() -> None:
    with running_cluster(zookeeper=zookeeper_spec(1, {"maxClientCnxns": "2"})) as cluster:
        where = split_host_port(cluster.zookeeper.hosts)
        with RawClient(*where), RawClient(*where), pytest.raises(ServerClosedError):
            RawClient(*where)
        wait_until(lambda: "Mode: " in four_letter_word(*where, "srvr"), 60, "a connection is accepted again")


def test_a_port_without_an_address_serves_ipv6_too(tmp_path: Path) -> None:
    if not socket.has_ipv6 or not Path("/proc/net/if_inet6").exists():
        pytest.skip("this machine has no IPv6")
    with Ensemble([OURS], tmp_path) as ensemble:
        member = ensemble.members[0]
        for host in ("127.0.0.1", "::1"):
            with RawClient(host, member.client_port) as client:
                assert client.call(Op.EXISTS, path_watch_body("/"))[-1].err == 0


def test_missing_log_directory_is_not_created_without_autocreate(tmp_path: Path) -> None:
    """The directory may be an unmounted volume. A member without its log would vote as if it had lost nothing."""
    folder = tmp_path / "volume"
    ensemble = Ensemble(
        [OURS], tmp_path, {"dataLogDir": str(folder), "datadir.autocreate": "false", "db.autocreate": "false"}
    )
    (member,) = ensemble.members
    with pytest.raises(AssertionError, match=r"version-2 does not exist, and datadir\.autocreate is false"):
        ensemble.start()
    assert (member.stop(), folder.exists()) == (2, False)
    folder.mkdir()
    with pytest.raises(AssertionError, match="`mkdir -p "):
        ensemble.start()
    member.stop()
    initialize = ["tool", "zkServer-initialize", f"--configfile={member.config}", "--myid=1"]
    assert [main(initialize), main(initialize)] == [0, 1]
    with ensemble:
        assert member.mode == "standalone"
    assert not (member.folder / "initialize").exists()
    assert main([*initialize, "--force"]) == 0
    assert (member.folder / "set-aside-1/version-2/snapshot.0").exists()
    with ensemble:
        assert member.mode == "standalone"


def test_standalone_server_keeps_its_data_if_only_data_dir_outlasts_a_stop(tmp_path: Path) -> None:
    """Many compose files mount only /data. As in Apache, db.autocreate does not concern a standalone server."""
    folder = tmp_path / "datalog"
    ensemble = Ensemble([OURS], tmp_path, {"dataLogDir": str(folder), "db.autocreate": "false"})
    for expected in (Code.OK, Code.NODE_EXISTS):
        with ensemble, RawClient("127.0.0.1", ensemble.member(1).client_port) as client:
            assert client.call(Op.CREATE, create_body("/kept"))[-1].err == expected
            assert ensemble.member(1).stop() == 0
        shutil.rmtree(folder)
