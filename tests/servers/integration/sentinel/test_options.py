"""The directives of sentinel.conf take effect in real processes."""

import os
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import redis
import trustme
from tests.support.key_stores import Holder, encrypted_key
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until, why_no_namespaces
from tests.support.redis import MASTER_NAME, OURS, VALKEY, Fleet, SentinelNode
from tests.support.sockets import is_closed_by_peer, listeners, negotiated, tls_client

pytestmark = pytest.mark.slow

LOCAL3_WARNING = b"<156>"
"""The syslog priority: facility 19, severity 4."""


@contextmanager
def running(sentinel: SentinelNode) -> Iterator[SentinelNode]:
    try:
        sentinel.start()
        yield sentinel
    finally:
        sentinel.kill()


def test_connection_and_acl_directives(tmp_path: Path) -> None:
    (tmp_path / "users.acl").write_text("user listener on >secret +@all\n")
    (tmp_path / "included.conf").write_text("tcp-backlog 77\nmaxclients 4\ntimeout 3\n")
    lines = [
        f"include {tmp_path / 'included.conf'}",
        f"aclfile {tmp_path / 'users.acl'}",
        "acl-pubsub-default allchannels",
        "acllog-max-len 1",
    ]
    with running(SentinelNode(tmp_path / "sentinel", OURS, lines)) as sentinel, ExitStack() as stack:
        assert listeners(sentinel.port) == {"127.0.0.1": 77}
        assert "&*" in next(rule for rule in sentinel.execute("ACL", "LIST") if rule.startswith("user listener"))
        for user in ("first", "second"):
            with pytest.raises(redis.AuthenticationError):
                sentinel.execute("AUTH", user, "wrong")
        assert len(sentinel.execute("ACL", "LOG")) == 1
        sentinel.pause()  # Otherwise a connection could time out before the last one is opened.
        connections = [stack.enter_context(socket.create_connection(sentinel.address, TIMEOUT_S)) for _ in range(5)]
        sentinel.resume()
        assert b"max number of clients" in connections[-1].recv(100)
        assert all(is_closed_by_peer(connection) for connection in connections)


@pytest.mark.skipif(bool(why_no_namespaces()), reason=why_no_namespaces())
def test_syslog_directives(tmp_path: Path) -> None:
    lines = ["syslog-enabled yes", "syslog-ident watcher", "syslog-facility local3", "sentinel monitor m 127.0.0.1 1 1"]
    # In its own mount namespace, the sentinel sees the test's socket as /var/run/syslog.
    prefix = ["unshare", "--mount", "sh", "-c", f'mount --bind {tmp_path} /var/run && exec "$@"', "sh"]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as syslog:
        syslog.bind(str(tmp_path / "syslog"))
        syslog.settimeout(TIMEOUT_S)
        sentinel = SentinelNode(tmp_path / "sentinel", OURS, lines, prefix=prefix)
        sentinel.start(wait=False)
        try:
            while b"+monitor" not in (message := syslog.recv(1 << 16)):
                pass
        finally:
            sentinel.kill()
        assert message.startswith(LOCAL3_WARNING + b"watcher[%d]: " % sentinel.process.pid)


def test_tls_directives(tmp_path: Path) -> None:
    authority = trustme.CA()
    (tmp_path / "trusted").mkdir()
    ca = tmp_path / "trusted" / "ca.pem"
    authority.cert_pem.write_to_path(ca)
    subprocess.run(["openssl", "rehash", ca.parent], check=True)
    own, calling = Holder(authority, tmp_path, "own"), Holder(authority, tmp_path, "calling")
    own.key.write_bytes(encrypted_key(own, "first"))
    calling.key.write_bytes(encrypted_key(calling, "second"))
    accepting = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca)
    accepting.verify_mode = ssl.CERT_REQUIRED
    authority.issue_cert("127.0.0.1").configure_cert(accepting)
    weaker, stronger = "ECDHE-ECDSA-AES128-GCM-SHA256", "ECDHE-ECDSA-AES256-GCM-SHA384"
    [port] = free_ports(1)
    with socket.create_server(("127.0.0.1", 0)) as master:
        lines = [
            f"tls-port {port}",
            "tls-replication yes",
            f"tls-ca-cert-dir {ca.parent}",
            f"tls-cert-file {own.pem}",
            f"tls-key-file {own.key}",
            "tls-key-file-pass first",
            f"tls-client-cert-file {calling.pem}",
            f"tls-client-key-file {calling.key}",
            "tls-client-key-file-pass second",
            "tls-auth-clients no",
            "tls-protocols TLSv1.2",
            f"tls-ciphers {weaker}:{stronger}",
            "tls-prefer-server-ciphers yes",
            f"sentinel monitor m 127.0.0.1 {master.getsockname()[1]} 1",
        ]
        with running(SentinelNode(tmp_path / "sentinel", OURS, lines)):
            client = tls_client(ca)
            client.set_ciphers(f"{stronger}:{weaker}")
            assert negotiated(port, client) == ("TLSv1.2", weaker)
            master.settimeout(TIMEOUT_S)
            with accepting.wrap_socket(master.accept()[0], server_side=True) as link:
                assert (link.getpeercert() or {})["serialNumber"].lstrip("0") == calling.serial  # type: ignore[union-attr]


def test_sentinel_authentication_and_announcement(tmp_path: Path) -> None:
    lines = [
        "user peer on >between &* +@all",
        "sentinel sentinel-user peer",
        "sentinel sentinel-pass between",
        f"sentinel auth-user {MASTER_NAME} watcher",
        f"sentinel auth-pass {MASTER_NAME} secret",
        "sentinel resolve-hostnames yes",
        "sentinel announce-hostnames yes",
        "sentinel announce-ip localhost",
        "sentinel deny-scripts-reconfig no",
    ]
    fleet = Fleet(
        tmp_path, [OURS] * 2, 0, VALKEY, settings={"user": "watcher on >secret &* +@all"}, lines=lambda _: lines
    )
    first, second = fleet.sentinels
    [announced] = free_ports(1)
    with first.config.open("a") as config:
        config.write(f"sentinel announce-port {announced}\n")
    with fleet:
        wait_until(
            lambda: "user=watcher" in fleet.servers[0].execute("CLIENT", "LIST"), TIMEOUT_S, "a login at the master"
        )
        wait_until(lambda: "user=peer" in second.execute("CLIENT", "LIST"), TIMEOUT_S, "a login at the other sentinel")
        wait_until(lambda: bool(second.sentinels()), TIMEOUT_S, "the second sentinel knows the first")
        [known] = second.sentinels()
        assert (known["ip"], known["port"]) == ("localhost", str(announced))
        assert second.execute("SENTINEL", "SET", MASTER_NAME, "notification-script", "/bin/true") == "OK"


def test_rebooting_master_is_replaced_with_renamed_commands(tmp_path: Path) -> None:
    lines = [
        f"sentinel master-reboot-down-after-period {MASTER_NAME} 100",
        f"sentinel parallel-syncs {MASTER_NAME} 2",
        f"sentinel rename-command {MASTER_NAME} SLAVEOF FOLLOW",
    ]
    settings = {"rename-command SLAVEOF": "FOLLOW", "rename-command REPLICAOF": '""'}
    fleet = Fleet(tmp_path, [OURS], 3, VALKEY, down_after_ms=600_000, settings=settings, lines=lambda _: lines)
    master, [sentinel] = fleet.servers[0], fleet.sentinels
    with ExitStack() as stack:
        stack.callback(fleet.close)
        for server in fleet.servers:
            server.start()
        wait_until(lambda: all(each.follows(master.address) for each in fleet.servers[1:]), TIMEOUT_S, "replication")
        with master.client() as client:
            client.mset({f"key{number}": os.urandom(2000) for number in range(1000)})
        wait_until(lambda: bool(master.try_execute("SAVE")), TIMEOUT_S, "no full sync blocks SAVE")
        sentinel.start()
        fleet.ready()
        events = stack.enter_context(sentinel.events())
        master.kill()
        with master.config.open("a") as config:  # The master will reply -LOADING for minutes.
            config.write("key-load-delay 100000\nloading-process-events-interval-bytes 1024\n")
        master.start(wait=False)
        assert fleet.switched(master) is not master
        events.wait_for("+failover-end")
        steps = [event.channel for event in events.seen if event.channel.startswith("+slave-reconf")]
        assert steps[:2] == ["+slave-reconf-sent"] * 2
