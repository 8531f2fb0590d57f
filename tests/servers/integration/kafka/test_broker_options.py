"""The settings of server.properties take effect in real processes. See also tests/servers/compat/kafka/settings."""

import socket
import struct
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import ClassVar

import jwt
import pytest
import trustme
from confluent_kafka import Producer
from tests.servers.integration.kafka.raw_requests import (
    HOUR_MS,
    Topic,
    commit,
    configure,
    find_coordinator,
    heartbeat,
    init_producer,
    join,
    now_ms,
    send_request,
    when_loaded,
)
from tests.support.kafka import OURS, Cluster, Node
from tests.support.kafka_tokens import PACKAGE, publish_key
from tests.support.kafka_wire import Fields
from tests.support.key_stores import PASSWORD, Holder, encrypted_key, pkcs12_trust_store, replaced
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until
from tests.support.sockets import is_closed_by_peer, negotiated, tls_client

from quorate.servers.kafka.metadata.image import GROUP
from quorate.servers.kafka.protocol import ErrorCode
from quorate.servers.kafka.protocol.batches import Record, build

pytestmark = pytest.mark.slow

TRANSACTIONAL = 0x10
"""The transactional bit of a batch's attributes."""


class TestLimits:
    """One broker with many limits."""

    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls, tmp_path_factory: pytest.TempPathFactory, controllers: int) -> Cluster:
        cluster = Cluster(OURS, tmp_path_factory.mktemp("limits"), controllers=controllers)
        [node] = cluster.nodes
        [controller] = cluster.controllers or cluster.nodes
        configure(controller, {"num.partitions": 3, "delete.topic.enable": "false"})
        settings = {
            "broker.id": 1,
            "log.dir": node.folder / "data",
            "controller.quorum.bootstrap.servers": f"{controller.host}:{controller.controller_port}",
            "fetch.max.bytes": 1024,
            "max.incremental.fetch.session.cache.slots": 0,
            "socket.request.max.bytes": 100_000,
            "queued.max.request.bytes": 100_000,
            "quota.window.num": 3,
            "quota.window.size.seconds": 4,
            "group.max.session.timeout.ms": 60_000,
            "group.max.size": 1,
            "group.consumer.max.size": 1,
            "group.consumer.migration.policy": "disabled",
            "group.consumer.heartbeat.interval.ms": 7000,
            "offset.metadata.max.bytes": 10,
            "offsets.load.buffer.size": 1,
            "offsets.topic.num.partitions": 1,
            "offsets.topic.segment.bytes": 2 << 20,
            "transaction.max.timeout.ms": 5000,
            "transaction.partition.verification.enable": "false",
            "transaction.state.log.load.buffer.size": 1,
            "transaction.state.log.min.isr": 1,
            "transaction.state.log.num.partitions": 2,
            "transaction.state.log.segment.bytes": 3 << 20,
        }
        configure(node, settings, without=["node.id", "log.dirs", "controller.quorum.voters"])
        return cluster

    @pytest.fixture(scope="class")
    @classmethod
    def node(cls, cluster: Cluster) -> Iterator[Node]:
        with cluster:
            yield cluster.nodes[0]

    def test_no_configured_setting_is_reported_as_ineffective(self, node: Node) -> None:
        assert not [line for line in node.log().splitlines() if node.config.name in line and "no effect" in line]

    def test_ineffective_topic_setting_is_logged(self, cluster: Cluster, node: Node) -> None:
        Topic(node, "compressed").create({"compression.type": "zstd", "preallocate": "true", "segment.ms": 5})
        lines = (cluster.controllers or cluster.nodes)[0].log().splitlines()
        [warning] = [line for line in lines if "topic compressed" in line and "no effect" in line]
        assert "preallocate" in warning

    @pytest.mark.setting("delete.topic.enable", "broker.id", "controller.quorum.bootstrap.servers")
    def test_default_partition_count_and_disabled_topic_deletion(self, node: Node) -> None:
        topics = [{"name": "kept", "num_partitions": -1, "replication_factor": -1}]
        assert (
            send_request(node, "CreateTopics", 5, topics=topics, timeout_ms=60_000)["topics"][0]["num_partitions"] == 3
        )
        wait_until(lambda: bool(Topic(node, "kept").files("*.log")), TIMEOUT_S, "the partition is in log.dir")
        [result] = send_request(node, "DeleteTopics", 3, topic_names=["kept"], timeout_ms=60_000)["responses"]
        assert result["error_code"] == ErrorCode.TOPIC_DELETION_DISABLED

    @pytest.mark.setting("fetch.max.bytes", "max.incremental.fetch.session.cache.slots")
    def test_fetch_size_limit_and_disabled_sessions(self, node: Node) -> None:
        topic = Topic(node, "fetched").create()
        assert [topic.produce(value=bytes(800)) for _ in range(3)] == [0] * 3
        response = topic.fetch(session_id=0, session_epoch=0)
        assert 800 < len(response["records"]) <= 1024
        assert response["session_id"] == 0

    @pytest.mark.setting("socket.request.max.bytes", "queued.max.request.bytes")
    def test_oversized_and_incomplete_requests_close_the_connection(self, node: Node) -> None:
        with ExitStack() as stack:
            large, larger, smaller = (
                stack.enter_context(socket.create_connection((node.host, node.port))) for _ in range(3)
            )
            large.sendall(struct.pack(">i", 100_001))
            larger.sendall(struct.pack(">i", 90_000) + bytes(80_000))
            smaller.sendall(struct.pack(">i", 90_000) + bytes(30_000))
            assert is_closed_by_peer(large, 25)
            assert is_closed_by_peer(larger, 25)

    @pytest.mark.setting("quota.window.num", "quota.window.size.seconds")
    def test_quota_is_averaged_over_its_windows(self, node: Node) -> None:
        topic = Topic(node, "throttled").create()

        def set_quota(remove: bool) -> None:
            entity = [{"entity_type": "client-id", "entity_name": "wire"}]
            entries = [{"entity": entity, "ops": [{"key": "producer_byte_rate", "value": 1000.0, "remove": remove}]}]
            assert send_request(node, "AlterClientQuotas", 0, entries=entries)["entries"][0]["error_code"] == 0

        batch = build([Record(b"k", bytes(9000), now_ms())])
        throttles: list[int] = []

        def throttled() -> bool:
            throttles.append(topic.send(batch)["throttle"])
            return throttles[-1] > 0

        set_quota(remove=False)
        wait_until(throttled, TIMEOUT_S, "the broker knows the quota")
        set_quota(remove=True)
        assert 0 < throttles[-1] - (len(batch) - 8000) < 100, "a byte takes 1 ms, and two windows of 4 s are granted"

    @pytest.mark.setting(
        "group.max.session.timeout.ms",
        "group.max.size",
        "group.consumer.max.size",
        "group.consumer.heartbeat.interval.ms",
        "group.consumer.migration.policy",
        "offsets.topic.segment.bytes",
    )
    def test_group_limits(self, node: Node) -> None:
        assert join(node, "classic", session_ms=60_001) == ErrorCode.INVALID_SESSION_TIMEOUT
        assert [join(node, "classic") for _ in range(2)] == [0, ErrorCode.GROUP_MAX_SIZE_REACHED]
        assert heartbeat(node, "newer", "first")["heartbeat_interval_ms"] == 7000
        assert heartbeat(node, "newer", "second")["error_code"] == ErrorCode.GROUP_MAX_SIZE_REACHED
        assert heartbeat(node, "classic", "migrant")["error_code"] == ErrorCode.GROUP_ID_NOT_FOUND
        assert Topic(node, "__consumer_offsets").setting("segment.bytes") == str(2 << 20)

    @pytest.mark.setting(
        "transaction.max.timeout.ms",
        "transaction.partition.verification.enable",
        "transaction.state.log.num.partitions",
        "transaction.state.log.segment.bytes",
        "transaction.state.log.min.isr",
    )
    def test_transaction_limits_and_disabled_verification(self, node: Node) -> None:
        assert init_producer(node, "slow", 5001)["error_code"] == ErrorCode.INVALID_TRANSACTION_TIMEOUT
        producer = init_producer(node, "unannounced")
        identity = {"producer_id": producer["producer_id"], "producer_epoch": producer["producer_epoch"]}
        batch = build([Record(b"k", b"v", now_ms())], attributes=TRANSACTIONAL, base_sequence=0, **identity)
        assert Topic(node, "unverified").create().send(batch, transactional_id="unannounced")["error_code"] == 0
        state = Topic(node, "__transaction_state")
        assert len(state.partitions()) == 2
        assert [state.setting(name) for name in ("segment.bytes", "min.insync.replicas")] == [str(3 << 20), "1"]

    @pytest.mark.setting("offset.metadata.max.bytes")
    def test_coordinators_load_with_buffers_smaller_than_a_batch(self, cluster: Cluster, node: Node) -> None:
        Topic(node, "read").create()
        find_coordinator(node, "readers")
        assert when_loaded(lambda: commit(node, "readers", "read", 5, "x" * 11)) == ErrorCode.OFFSET_METADATA_TOO_LARGE
        assert [commit(node, "readers", "read", offset, "x" * 10) for offset in (6, 7)] == [0, 0]
        before = init_producer(node, "restarted")
        assert node.stop() == 0
        node.start()
        cluster.serving()
        after = init_producer(node, "restarted")
        assert (after["producer_id"], after["producer_epoch"]) == (before["producer_id"], before["producer_epoch"] + 1)

        def offsets() -> Fields:
            return send_request(node, "OffsetFetch", 3, group_id="readers", topics=None)

        assert when_loaded(lambda: offsets()["error_code"]) == 0
        assert offsets()["topics"][0]["partitions"][0]["committed_offset"] == 7


@pytest.mark.setting("max.connections", "max.connections.per.ip", "connections.max.idle.ms")
def test_connection_limits_and_idle_timeout(tmp_path: Path, controllers: int) -> None:
    settings = {
        "max.connections": "5",
        "max.connections.per.ip": "3",
        "connections.max.idle.ms": "4000",
        "group.consumer.session.timeout.ms": "100",
        "group.consumer.min.session.timeout.ms": "100",
        "group.consumer.heartbeat.interval.ms": "10",
        "group.consumer.min.heartbeat.interval.ms": "10",
        "group.consumer.max.size": "1",
        "offsets.topic.num.partitions": "1",
    }
    with Cluster(OURS, tmp_path, settings=settings, controllers=controllers) as cluster, ExitStack() as stack:
        [node] = cluster.nodes
        assert heartbeat(node, "group", "silent")["error_code"] == 0
        wait_until(lambda: heartbeat(node, "group", "next")["error_code"] == 0, 40, "the session expires before 45 s")
        node.pause()  # Otherwise a connection could expire before the last one is opened.
        connections = [
            stack.enter_context(socket.create_connection((node.host, node.port), source_address=(source, 0)))
            for source in ["127.0.0.2"] * 4 + ["127.0.0.3"] * 3
        ]
        node.resume()
        assert all(is_closed_by_peer(connection) for connection in connections)
        assert "max.connections is 5" in node.log()
        assert "max.connections.per.ip is 3" in node.log()


class TestSecurity:
    """Two nodes that replicate over SASL_SSL, with a certificate for a different host name."""

    TOKENS: ClassVar[list[int]]

    @pytest.fixture(scope="class")
    @classmethod
    def folder(cls, tmp_path_factory: pytest.TempPathFactory) -> Path:
        return tmp_path_factory.mktemp("security")

    @pytest.fixture(scope="class")
    @classmethod
    def secure(cls, folder: Path) -> Iterator[tuple[Node, int]]:
        """Yield the first node and its inter-broker port."""
        authority = trustme.CA()
        authority.cert_pem.write_to_path(folder / "ca.pem")
        holder = Holder(authority, folder, "node", host="elsewhere.example")
        settings = {
            "listener.security.protocol.map": (
                "PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,TOKENS:SASL_PLAINTEXT,CONTROLLER:SSL"
            ),
            "security.inter.broker.protocol": "SASL_SSL",
            "sasl.mechanism.inter.broker.protocol": "PLAIN",
            "sasl.enabled.mechanisms": "PLAIN",
            "sasl.server.max.receive.size": "2000",
            "listener.name.sasl_ssl.plain.sasl.jaas.config": "org.apache.kafka.common.security.plain.PlainLoginModule"
            ' required username="node" password="hidden" user_node="hidden";',
            "ssl.keystore.type": "PKCS12",
            "ssl.keystore.location": str(holder.p12),
            "ssl.keystore.password": PASSWORD,
            "ssl.truststore.type": "PKCS12",
            "ssl.truststore.location": str(pkcs12_trust_store(authority, folder / "trusted.p12")),
            "ssl.truststore.password": PASSWORD,
            "ssl.enabled.protocols": "TLSv1.2",
            "ssl.cipher.suites": "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
            "ssl.endpoint.identification.algorithm": "",
            "listener.name.controller.ssl.keystore.type": "PEM",
            "listener.name.controller.ssl.keystore.location": str(
                replaced(folder / "encrypted.pem", encrypted_key(holder, "key") + holder.pem.read_bytes())
            ),
            "listener.name.controller.ssl.key.password": "key",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:node;User:ANONYMOUS",
            "allow.everyone.if.no.acl.found": "true",
            "listener.name.tokens.sasl.enabled.mechanisms": "OAUTHBEARER",
            "listener.name.tokens.oauthbearer.sasl.jaas.config": f"{PACKAGE}.OAuthBearerLoginModule required;",
            "listener.name.tokens.oauthbearer.sasl.server.callback.handler.class": (
                f"{PACKAGE}.OAuthBearerValidatorCallbackHandler"
            ),
            "sasl.oauthbearer.jwks.endpoint.url": (folder / "keys.json").as_uri(),
            "sasl.oauthbearer.jwks.endpoint.refresh.ms": "100",
            "sasl.oauthbearer.allow.unverified.audience": "true",
            "sasl.oauthbearer.allow.unverified.issuer": "true",
            "sasl.oauthbearer.sub.claim.name": "user",
        }
        publish_key(folder / "keys.json")
        cluster = Cluster(OURS, folder, 2, settings)
        internal_ports = free_ports(2)
        cls.TOKENS = free_ports(2)
        for node, port, tokens in zip(cluster.nodes, internal_ports, cls.TOKENS, strict=True):
            own = f"PLAINTEXT://{node.address},SASL_SSL://{node.host}:{port},TOKENS://{node.host}:{tokens}"
            controller = f"CONTROLLER://{node.host}:{node.controller_port}"
            configure(node, {"listeners": f"{own},{controller}", "advertised.listeners": own})
        with cluster:
            yield cluster.nodes[0], internal_ports[0]

    def test_replication_uses_configured_tls_protocol_and_cipher(self, folder: Path, secure: tuple[Node, int]) -> None:
        node, port = secure
        assert Topic(node, "replicated").create({"min.insync.replicas": 2}, replicas=[1, 2]).produce() == 0
        assert negotiated(port, tls_client(folder / "ca.pem")) == ("TLSv1.2", "ECDHE-ECDSA-AES128-GCM-SHA256")

    def test_oversized_request_before_authentication_closes_the_connection(self, secure: tuple[Node, int]) -> None:
        with socket.create_connection((secure[0].host, self.TOKENS[0])) as connection:
            connection.sendall(struct.pack(">i", 2001))
            assert is_closed_by_peer(connection, 25)

    def test_token_signed_with_rotated_key_is_accepted(self, folder: Path, secure: tuple[Node, int]) -> None:
        """The token has no issuer, audience or subject, and no ACL names its user."""
        node, _ = secure
        Topic(node, "open").create()
        expires = now_ms() // 1000 + 3600
        token = jwt.encode(
            {"user": "carol", "iat": 1, "exp": expires}, publish_key(folder / "keys.json"), "RS256", {"kid": "k"}
        )
        producer = Producer(
            {
                "bootstrap.servers": f"{node.host}:{self.TOKENS[0]}",
                "security.protocol": "SASL_PLAINTEXT",
                "sasl.mechanism": "OAUTHBEARER",
                "oauth_cb": lambda _: (token, expires),
            }
        )
        errors: list[object] = []
        producer.produce("open", b"a", on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(TIMEOUT_S) == 0
        assert errors == [None]


class TestReplication:
    """Node 1 is the only controller. Followers cannot reach it, because it advertises a socket of the test."""

    @pytest.fixture(scope="class")
    @classmethod
    def trap(cls) -> Iterator[socket.socket]:
        with socket.create_server(("127.0.0.1", free_ports(1)[0])) as trap:
            trap.settimeout(TIMEOUT_S)
            yield trap

    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls, tmp_path_factory: pytest.TempPathFactory, trap: socket.socket) -> Iterator[Cluster]:
        settings = {
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,INSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "inter.broker.listener.name": "INSIDE",
            "replica.fetch.wait.max.ms": "321",
            "replica.fetch.min.bytes": "2",
            "replica.fetch.max.bytes": "2000000",
            "replica.fetch.response.max.bytes": "3000000",
            "replica.fetch.backoff.ms": "100",
            "replica.socket.timeout.ms": "1000",
            "replica.lag.time.max.ms": "5000",
            "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
            "offsets.commit.timeout.ms": "50",
            "request.timeout.ms": "200",
            "offsets.topic.num.partitions": "1",
            "transaction.state.log.num.partitions": "1",
            "broker.heartbeat.interval.ms": "200",
            "broker.session.timeout.ms": "4000",
            "unclean.leader.election.enable": "true",
            "auto.leader.rebalance.enable": "true",
            "leader.imbalance.check.interval.seconds": "1",
        }
        cluster = Cluster(OURS, tmp_path_factory.mktemp("replication"), 3, settings)
        controller = f"127.0.0.1:{cluster.nodes[0].controller_port}"
        for node, port in zip(cluster.nodes, free_ports(3), strict=True):
            listeners = f"PLAINTEXT://{node.address},INSIDE://{node.host}:"
            own = {"broker.rack": f"rack{node.number}", "controller.quorum.voters": f"1@{controller}"}
            if node.number == 1:
                own["listeners"] = f"{listeners}{port},CONTROLLER://{controller}"
                own["advertised.listeners"] = f"{listeners}{trap.getsockname()[1]}"
            else:
                own["process.roles"] = "broker"
                own["listeners"] = own["advertised.listeners"] = f"{listeners}{port}"
            configure(node, own)
        with cluster:
            yield cluster

    def test_coordinator_writes_time_out_without_replicas(self, cluster: Cluster) -> None:
        """With the default timeouts, the follower would leave the ISR first, and the writes would succeed."""
        node = cluster.node(1)
        Topic(node, "read").create()
        assert when_loaded(lambda: send_request(node, "InitProducerId", 1, transactional_id=None)["error_code"]) == 0
        for name in ("__consumer_offsets", "__transaction_state"):
            Topic(node, name).create({"cleanup.policy": "compact"}, replicas=[1, 2])
        codes = {commit(node, "readers", "read", 1)}
        codes.add(
            send_request(node, "InitProducerId", 1, transactional_id="t", transaction_timeout_ms=1000)["error_code"]
        )
        assert codes == {ErrorCode.COORDINATOR_NOT_AVAILABLE}

    def test_follower_uses_configured_fetch_settings_and_timeout(self, cluster: Cluster, trap: socket.socket) -> None:
        Topic(cluster.node(1), "trapped").create(replicas=[1, 2])
        with trap.accept()[0] as connection:
            request = connection.recv(1 << 16)
            assert struct.pack(">iii", 321, 2, 3_000_000) in request
            assert struct.pack(">i", 2_000_000) in request
            assert is_closed_by_peer(connection, 25), "the default timeout is 30 s"

    def test_consumer_is_redirected_to_replica_in_its_rack(self, cluster: Cluster) -> None:
        topic = Topic(cluster.node(2), "near").create(replicas=[2, 3])
        assert topic.produce() == 0
        wait_until(lambda: topic.fetch(rack_id="rack3")["preferred_read_replica"] == 3, TIMEOUT_S, "a redirect")

    def test_unclean_election_then_preferred_leader_election(self, cluster: Cluster) -> None:
        """The leader is paused, so only its session timeout reveals the failure."""
        first, second = cluster.node(2), cluster.node(3)
        topic = Topic(first, "unclean").create({"segment.ms": HOUR_MS}, replicas=[2, 3])

        def state() -> tuple[int, list[int]]:
            [partition] = Topic(cluster.node(1), topic.name).partitions()
            return partition["leader_id"], sorted(partition["isr_nodes"])

        assert topic.produce(b"kept", age_ms=2 * HOUR_MS) == 0
        assert second.stop() == 0
        assert [topic.produce(b"lost", age_ms=age) for age in (2 * HOUR_MS, 0)] == [0, 0]  # These fill two segments.
        first.pause()
        second.start()
        wait_until(lambda: state() == (3, [3]), TIMEOUT_S, "an unclean election")
        first.resume()
        wait_until(lambda: state() == (2, [2, 3]), TIMEOUT_S, "the preferred replica leads")
        wait_until(lambda: topic.fetch()["error_code"] == 0, TIMEOUT_S, "the leader serves")
        assert topic.record_keys() == [b"kept"]

    def test_lagging_follower_leaves_the_isr(self, cluster: Cluster) -> None:
        topic = Topic(cluster.node(1), "__consumer_offsets")
        wait_until(lambda: topic.partitions()[0]["isr_nodes"] == [1], 20, "the default lag is 30 s")


def test_scrubber_runs_periodically(tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    settings = {
        "log.initial.task.delay.ms": "0",
        "quorate.log.scrub.interval.ms": "50",
        "quorate.metrics.address": address,
    }

    def passes() -> float:
        with urllib.request.urlopen(f"http://{address}/metrics", timeout=TIMEOUT_S) as response:
            lines = response.read().decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith("quorate_kafka_scrubber_passes_total"))

    with Cluster(OURS, tmp_path, settings=settings):
        wait_until(lambda: passes() >= 3, TIMEOUT_S, "a third pass")


@pytest.mark.setting("metadata.log.segment.bytes")
def test_metadata_log_segment_size_is_configurable(tmp_path: Path, controllers: int) -> None:
    with Cluster(
        OURS, tmp_path, settings={"metadata.log.segment.bytes": str(16 << 20)}, controllers=controllers
    ) as cluster:
        [node] = cluster.nodes
        [controller] = cluster.controllers or cluster.nodes
        for letter in "abcdefghijk":  # Each round writes 1 MB of metadata.
            configs = [{"name": "errors.deadletterqueue.topic.name", "value": letter * 32_000}]
            groups = [{"resource_type": GROUP, "resource_name": f"g{n}", "configs": configs} for n in range(33)]
            results = send_request(node, "AlterConfigs", 1, resources=groups)["responses"]
            assert {result["error_code"] for result in results} == {0}
        assert max(path.stat().st_size for path in controller.folder.glob("metadata/**/journal/*")) > 10 << 20


@pytest.mark.setting("controller.quorum.auto.join.enable")
def test_controller_auto_joins_the_quorum(tmp_path: Path, controllers: int) -> None:
    cluster = Cluster(OURS, tmp_path, 2 - controllers, controllers=2 * controllers)
    first, second = cluster.controllers or cluster.nodes
    broker = cluster.nodes[0]
    for node in (*cluster.controllers, *cluster.nodes):
        servers = {"controller.quorum.bootstrap.servers": f"{first.host}:{first.controller_port}"}
        configure(node, servers, without=["controller.quorum.voters"])
    configure(second, {"controller.quorum.auto.join.enable": "true"})

    def voters() -> set[int]:
        topics = [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]
        with suppress(OSError):
            for topic in send_request(broker, "DescribeQuorum", 0, topics=topics)["topics"]:
                return {voter["replica_id"] for voter in topic["partitions"][0]["current_voters"]}
        return set()

    with closing(cluster):
        for node in {first, broker}:
            node.start()
        cluster.serving()
        second.format(joins=True)
        second.start()
        wait_until(lambda: voters() == {first.number, second.number}, TIMEOUT_S, "two voters")
