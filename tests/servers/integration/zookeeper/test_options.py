"""Options of zoo.cfg take effect in real processes. ``make coverage`` lists the options that no test sets."""

import json
import socket
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, ClassVar

import pytest
import trustme
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from kazoo.security import make_acl, make_digest_acl_credential
from tests.support.ensembles import OURS, Ensemble, Member
from tests.support.key_stores import PASSWORD, Holder, pkcs12_trust_store
from tests.support.limits import TIMEOUT_S
from tests.support.processes import four_letter_word, free_ports, wait_until
from tests.support.sockets import is_closed_by_peer, listeners, negotiated, tls_client
from tests.support.zookeeper_wire import RawClient, ServerClosedError, create_body, path_watch_body, set_body

from quorate.servers.zookeeper.protocol.constants import Code, Op

pytestmark = pytest.mark.slow

JAVA_SUITE, SUITE = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "ECDHE-ECDSA-AES128-GCM-SHA256"
LOGIN_MODULE = "org.apache.zookeeper.server.auth.DigestLoginModule required"
JAAS = f"""
Clients {{ {LOGIN_MODULE} user_super="replaced" user_second="2" user_bob="3"; }};
Accepting {{ {LOGIN_MODULE} user_member="4"; }};
Calling {{ {LOGIN_MODULE} username="member" password="4"; }};
"""
PRIVATE = [make_acl("ip", "192.0.2.1", all=True)]


class Stores:
    """Key and trust stores whose file names do not reveal their type. The certificate is for another host."""

    def __init__(self, folder: Path) -> None:
        authority = trustme.CA()
        self.ca = folder / "ca.pem"
        authority.cert_pem.write_to_path(self.ca)
        self.holder = Holder(authority, folder, "member", host="elsewhere.example")
        self._keys = self.holder.p12.rename(folder / "keys")
        self._trusted = pkcs12_trust_store(authority, folder / "trusted")
        self._password = folder / "password"
        self._password.write_text(PASSWORD)

    def settings(self, prefix: str) -> dict[str, str]:
        return {
            f"{prefix}keyStore.location": str(self._keys),
            f"{prefix}keyStore.type": "PKCS12",
            f"{prefix}keyStore.passwordPath": str(self._password),
            f"{prefix}trustStore.location": str(self._trusted),
            f"{prefix}trustStore.type": "PKCS12",
            f"{prefix}trustStore.passwordPath": str(self._password),
        }


@pytest.fixture(scope="module")
def stores(tmp_path_factory: pytest.TempPathFactory) -> Stores:
    return Stores(tmp_path_factory.mktemp("stores"))


@contextmanager
def kazoo(member: Member, **options: Any) -> Iterator[KazooClient]:
    with closing(KazooClient(member.address, **options)) as client:
        client.start(TIMEOUT_S)
        try:
            yield client
        finally:
            client.stop()


def metric(member: Member, name: str) -> float:
    lines = four_letter_word(member.host, member.client_port, "mntr", TIMEOUT_S).splitlines()
    return float(dict(line.split("\t") for line in lines)[f"zk_{name}"])


def pipeline(member: Member, path: str, count: int, data: bytes = b"") -> None:
    """Create ``path``, and overwrite it ``count`` times without waiting for the responses."""
    with RawClient(member.host, member.client_port, timeout=TIMEOUT_S) as client:
        client.send(Op.CREATE, create_body(path))
        sent = [client.send(Op.SET_DATA, set_body(path, data)) for _ in range(count)]
        assert {frame.err for frame in client.read_until(sent[-1])} == {0}


class TestStandalone:
    """One server with many options."""

    SECURE: ClassVar[int]
    ADMIN: ClassVar[int]
    METRICS: ClassVar[int]

    @pytest.fixture(scope="class")
    @classmethod
    def member(cls, tmp_path_factory: pytest.TempPathFactory, stores: Stores) -> Iterator[Member]:
        cls.SECURE, cls.ADMIN, cls.METRICS = free_ports(3)
        folder = tmp_path_factory.mktemp("standalone")
        (folder / "jaas.conf").write_text(JAAS)
        settings = {
            "clientPortAddress": "127.0.0.1",
            "clientPortListenBacklog": "77",
            "secureClientPort": str(cls.SECURE),
            "secureClientPortAddress": "127.0.0.1",
            **stores.settings("ssl."),
            "ssl.clientAuth": "none",
            "ssl.enabledProtocols": "TLSv1.2",
            "ssl.ciphersuites": JAVA_SUITE,
            **stores.settings("ssl.quorum."),
            "ssl.quorum.protocol": "TLSv1.2",
            "admin.enableServer": "true",
            "admin.serverPort": str(cls.ADMIN),
            "admin.commandURL": "/elsewhere",
            "admin.forceHttps": "true",
            "admin.needClientAuth": "true",
            "admin.idleTimeout": "2000",
            "metricsProvider.className": "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider",
            "metricsProvider.httpHost": "127.0.0.1",
            "metricsProvider.httpPort": str(cls.METRICS),
            "minSessionTimeout": "21000",
            "maxSessionTimeout": "23000",
            "jute.maxbuffer": "0x4000",
            "globalOutstandingLimit": "2",
            "enforceQuota": "true",
            "DigestAuthenticationProvider.superDigest": make_digest_acl_credential("root", "1"),
            "authProvider.sasl": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
            "java.security.auth.login.config": str(folder / "jaas.conf"),
            "sasl.serverconfig": "Clients",
            "SASLAuthenticationProvider.superPassword": "1",
            "superUser": "super",
            "superUser.1": "second",
            "dataLogDir": str(folder / "logs"),
            "preAllocSize": "48",
            "snapSizeLimitInKb": "16",
            "snapshot.compression.method": "gz",
            "autopurge.purgeInterval": "50ms",
            "autopurge.snapRetainCount": "4",
            "fsync.warningthresholdms": "0",
        }
        with Ensemble([OURS], folder, settings) as ensemble:
            yield ensemble.members[0]

    def test_ports_listen_where_and_as_configured(self, member: Member) -> None:
        assert listeners(member.client_port) == listeners(self.SECURE) == {"127.0.0.1": 77}
        assert list(listeners(self.METRICS)) == ["127.0.0.1"]
        with urllib.request.urlopen(f"http://127.0.0.1:{self.METRICS}/metrics", timeout=TIMEOUT_S) as response:
            assert b"znode_count" in response.read()

    def test_the_secure_port_offers_one_protocol_and_suite_and_needs_no_certificate(
        self, member: Member, stores: Stores
    ) -> None:
        assert negotiated(self.SECURE, tls_client(stores.ca)) == ("TLSv1.2", SUITE)

    def test_the_admin_server_needs_https_and_a_certificate(self, member: Member, stores: Stores) -> None:
        context = tls_client(stores.ca, stores.holder)
        url = f"://127.0.0.1:{self.ADMIN}/elsewhere/ruok"
        with urllib.request.urlopen(f"https{url}", timeout=TIMEOUT_S, context=context) as response:
            assert json.load(response)["command"] == "ruok"
        assert (negotiated(self.ADMIN, context) or ("",))[0] == "TLSv1.2"
        assert negotiated(self.ADMIN, tls_client(stores.ca)) is None
        with pytest.raises((urllib.error.URLError, ConnectionError)):
            urllib.request.urlopen(f"http{url}", timeout=TIMEOUT_S)

    def test_the_admin_server_closes_an_idle_connection(self, member: Member, stores: Stores) -> None:
        plain = socket.create_connection(("127.0.0.1", self.ADMIN))
        with tls_client(stores.ca, stores.holder).wrap_socket(plain) as idle:
            assert is_closed_by_peer(idle, 25), "the default is 30 s"

    @pytest.mark.parametrize(("requested", "granted"), [(5_000, 21_000), (22_000, 22_000), (39_000, 23_000)])
    def test_session_timeouts_are_bounded(self, member: Member, requested: int, granted: int) -> None:
        with RawClient(member.host, member.client_port, timeout_ms=requested) as client:
            assert client.handshake.timeout == granted

    def test_oversized_request_closes_connection(self, member: Member) -> None:
        with RawClient(member.host, member.client_port) as client:
            assert client.call(Op.CREATE, create_body("/fits", bytes(16_000)))[-1].err == 0
            with pytest.raises(ServerClosedError):
                client.call(Op.CREATE, create_body("/large", bytes(0x4000)))

    def test_clients_are_throttled_above_outstanding_limit(self, member: Member) -> None:
        before = metric(member, "request_throttle_wait_count")
        pipeline(member, "/throttled", 200)
        assert metric(member, "request_throttle_wait_count") > before

    def test_a_hard_quota_is_enforced(self, member: Member) -> None:
        with RawClient(member.host, member.client_port) as client:
            for path, data in (
                ("/limited", b""),
                ("/zookeeper/quota/limited", b""),
                ("/zookeeper/quota/limited/zookeeper_limits", b"count=-1,bytes=-1=;countHardLimit=1"),
                ("/zookeeper/quota/limited/zookeeper_stats", b"count=0,bytes=0"),
            ):
                assert client.call(Op.CREATE, create_body(path, data))[-1].err == 0
            assert client.call(Op.CREATE, create_body("/limited/child"))[-1].err == Code.QUOTA_EXCEEDED

    def test_super_users_bypass_acls(self, member: Member) -> None:
        def sasl(user: str, password: str) -> dict[str, Any]:
            return {"sasl_options": {"mechanism": "DIGEST-MD5", "username": user, "password": password}}

        with kazoo(member, **sasl("bob", "3")) as client:
            client.create("/private", b"secret", acl=PRIVATE)
            with pytest.raises(NoAuthError):
                client.get("/private")
        for login in (sasl("super", "1"), sasl("second", "2"), {"auth_data": [("digest", "root:1")]}):
            with kazoo(member, **login) as client:
                assert client.get("/private")[0] == b"secret"

    def test_logs_and_snapshots_are_placed_sized_compressed_and_purged(self, member: Member) -> None:
        logs, snapshots = member.folder.parent / "logs" / "version-2", member.folder / "version-2"
        with kazoo(member) as client:
            client.create("/grows")

            def purged() -> bool:
                client.set("/grows", bytes(8000))
                return not (logs / "log.1").exists()

            wait_until(purged, TIMEOUT_S, "the first log is purged")
        wait_until(lambda: len(list(snapshots.glob("snapshot.*"))) == 4, TIMEOUT_S, "four snapshots stay")
        assert {path.suffix for path in snapshots.glob("snapshot.*")} == {".gz"}
        assert not list(snapshots.glob("log.*"))
        newest = max(logs.glob("log.*"), key=lambda path: int(path.suffix[1:], 16))
        assert newest.stat().st_size in (48 << 10, 96 << 10)
        assert metric(member, "fsync_threshold_exceed_count") > 0


def test_server_with_safety_checks_disabled(tmp_path: Path, stores: Stores) -> None:
    [secure] = free_ports(1)
    settings = {
        "skipACL": "yes",
        "forceSync": "no",
        "fsync.warningthresholdms": "0",
        "digest.enabled": "false",
        "snapshot.trust.empty": "true",
        "secureClientPort": str(secure),
        **stores.settings("ssl."),
        "ssl.trustStore.passwordPath": "",
        "ssl.trustStore.password": PASSWORD,
        "ssl.protocol": "TLSv1.2",
    }
    with Ensemble([OURS], tmp_path, settings) as ensemble:
        [member] = ensemble.members
        assert (negotiated(secure, tls_client(stores.ca, stores.holder)) or ("",))[0] == "TLSv1.2"
        with kazoo(member) as client:
            client.create("/private", b"the last field", acl=PRIVATE)
        assert metric(member, "fsync_threshold_exceed_count") == 0, "nothing is synced"
        member.stop()
        # A transaction ends with its create flags, the parent's cversion, the digest (if any) and "B".
        after_acl = (member.folder / "version-2" / "log.1").read_bytes().partition(b"192.0.2.1")[2]
        assert after_acl[5:6] == b"B"
        for snapshot in member.folder.glob("version-2/snapshot.*"):
            snapshot.unlink()
        ensemble.start()
        with kazoo(member) as client:
            assert client.get("/private")[0] == b"the last field"


def test_a_single_member_elects_itself_from_a_dynamic_file(tmp_path: Path) -> None:
    dynamic = tmp_path / "zoo.cfg.dynamic.2a"
    settings = {"standaloneEnabled": "false", "electionAlg": "3", "dynamicConfigFile": str(dynamic)}
    ensemble = Ensemble([OURS], tmp_path, {**settings, "quorumListenOnAllIPs": "true"})
    [member] = ensemble.members
    dynamic.write_text(f"server.1=127.0.0.1:{member.quorum_port}:{member.election_port}\n")
    with ensemble, RawClient(member.host, member.client_port) as client:
        assert member.mode == "leader"
        assert b"version=2a" in client.call(Op.GET_DATA, path_watch_body("/zookeeper/config"))[-1].body
        assert list(listeners(member.quorum_port)) == ["*"]


class TestEnsemble:
    """Two voters and an observer, with TLS and SASL between them."""

    @pytest.fixture(scope="class")
    @classmethod
    def ensemble(cls, tmp_path_factory: pytest.TempPathFactory, stores: Stores) -> Iterator[Ensemble]:
        folder = tmp_path_factory.mktemp("ensemble")
        (folder / "jaas.conf").write_text(JAAS)
        settings = {
            "sslQuorum": "true",
            **stores.settings("ssl.quorum."),
            "ssl.quorum.hostnameVerification": "false",
            "ssl.quorum.clientHostnameVerification": "false",
            "ssl.quorum.clientAuth": "want",
            "ssl.quorum.enabledProtocols": "TLSv1.2",
            "ssl.quorum.ciphersuites": JAVA_SUITE,
            "java.security.auth.login.config": str(folder / "jaas.conf"),
            "quorum.auth.enableSasl": "true",
            "quorum.auth.learnerRequireSasl": "true",
            "quorum.auth.serverRequireSasl": "true",
            "quorum.auth.server.saslLoginContext": "Accepting",
            "quorum.auth.learner.saslLoginContext": "Calling",
            "commitLogCount": "2000",
            "version": "1b",
        }
        with Ensemble([OURS] * 3, folder, settings, observers=[3]) as ensemble:
            yield ensemble

    def test_members_connect_with_mismatched_host_names_and_custom_jaas_sections(self, ensemble: Ensemble) -> None:
        assert sorted(member.mode for member in ensemble.members) == ["follower", "leader", "observer"]
        assert "version=1b" in four_letter_word("127.0.0.1", ensemble.leader().client_port, "conf", TIMEOUT_S)

    def test_the_ports_offer_one_protocol_and_suite_and_need_no_certificate(
        self, ensemble: Ensemble, stores: Stores
    ) -> None:
        assert negotiated(ensemble.leader().election_port, tls_client(stores.ca)) == ("TLSv1.2", SUITE)

    def test_longer_commit_log_avoids_snapshot_transfer(self, ensemble: Ensemble) -> None:
        leader, observer = ensemble.leader(), ensemble.member(3)
        pipeline(leader, "/before", 1)
        ensemble.wait_converged()
        observer.stop()
        before = metric(leader, "snap_count"), metric(leader, "diff_count")
        pipeline(leader, "/missed", 1500)
        ensemble.start()
        assert metric(leader, "snap_count") == before[0]
        assert metric(leader, "diff_count") > before[1]


def test_port_unification_accepts_members_with_and_without_tls(tmp_path: Path, stores: Stores) -> None:
    settings = {"portUnification": "true", **stores.settings("ssl.quorum."), "ssl.quorum.hostnameVerification": "false"}
    with Ensemble([OURS] * 2, tmp_path, settings) as ensemble:
        assert negotiated(ensemble.leader().election_port, tls_client(stores.ca, stores.holder)) is not None


def test_a_learner_gives_up_on_a_leader_that_it_cannot_reach(tmp_path: Path) -> None:
    settings = {"tickTime": "100", "initLimit": "100000", "connectToLearnerMasterLimit": "1"}
    ensemble = Ensemble([OURS] * 2, tmp_path, settings)
    learner, leader = ensemble.members
    # The election works, but the learner has a wrong address for the leader's quorum port.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        wrong = learner.config.read_text().replace(f":{leader.quorum_port}:", f":{full.getsockname()[1]}:")
        learner.config.write_text(wrong)
        with closing(ensemble):
            leader.start()
            learner.start()
            wait_until(lambda: learner.process.output().count("looking") > 1, TIMEOUT_S, "a second election")
