"""Tests for authorization with ACLs. The expected responses were observed with the same requests to Kafka 4.4."""

from random import Random
from typing import Any
from unittest.mock import Mock

import pytest
from tests.servers.unit.kafka.client_requests import batch, produce
from tests.servers.unit.kafka.coordinator.group.group_requests import consumer_heartbeat, coordinator
from tests.servers.unit.kafka.coordinator.transaction.transactional_client import Producer
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.apis.authorization.rules import RULES
from quorate.servers.kafka.config.security import AUTHORIZER, SecurityConfig
from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.metadata.acls import (
    ALL,
    ALLOW,
    ANY,
    CLUSTER,
    CLUSTER_ACTION,
    CLUSTER_NAME,
    CREATE,
    DENY,
    DESCRIBE,
    GROUP,
    LITERAL,
    MATCH,
    PREFIXED,
    READ,
    TOPIC,
    WRITE,
    Acl,
    AclTable,
    matches_filter,
)
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.security.authorizer import Authorizer
from quorate.servers.kafka.security.principals import SslPrincipalMapper

pytestmark = pytest.mark.slow

SECURED = 9095
ALICE = "User:alice"


def acl(name: str, operation: int, permission: int = ALLOW, pattern: int = LITERAL, **others: Any) -> Acl:
    found = {"type": TOPIC, "principal": ALICE, "host": "*", **others}
    return Acl(name=name, pattern=pattern, operation=operation, permission=permission, **found)


def authorizer(*acls: Acl, everyone: bool = False) -> Authorizer:
    image = MetadataImage("c")
    image.acls.update({bytes([number]): entry for number, entry in enumerate(acls)})
    return Authorizer(image, frozenset(("User:root",)), everyone)


@pytest.mark.parametrize(
    ("entry", "operation", "name", "allowed"),
    [
        (acl("t", READ), READ, "t", True),
        (acl("t", READ), READ, "tt", False),
        (acl("t", READ), WRITE, "t", False),
        (acl("t", READ), DESCRIBE, "t", True),
        (acl("t", DESCRIBE), READ, "t", False),
        (acl("t", ALL), WRITE, "t", True),
        (acl("*", READ), READ, "t", True),
        (acl("t", READ, pattern=PREFIXED), READ, "tt", True),
        (acl("t", READ, pattern=PREFIXED), READ, "at", False),
        (acl("t", READ, principal="User:*"), READ, "t", True),
        (acl("t", READ, principal="User:bob"), READ, "t", False),
        (acl("t", READ, host="10.0.0.1"), READ, "t", True),
        (acl("t", READ, host="10.0.0.2"), READ, "t", False),
        (acl("t", READ, type=GROUP), READ, "t", False),
    ],
)
def test_single_acl_matching(entry: Acl, operation: int, name: str, allowed: bool) -> None:
    assert authorizer(entry).authorize(ALICE, "10.0.0.1", operation, TOPIC, name) == allowed


def test_deny_overrides_allow_except_for_super_users() -> None:
    found = authorizer(acl("*", ALL), acl("t", READ, DENY), acl("u", ALL, DENY))
    assert not found.authorize(ALICE, "h", READ, TOPIC, "t")
    assert found.authorize(ALICE, "h", DESCRIBE, TOPIC, "t")
    assert not found.authorize(ALICE, "h", DESCRIBE, TOPIC, "u")
    assert found.authorize("User:root", "h", READ, TOPIC, "t")


def test_allow_everyone_applies_only_to_resources_without_acls() -> None:
    found = authorizer(acl("t", READ, principal="User:bob"), everyone=True)
    assert found.authorize(ALICE, "h", READ, TOPIC, "u")
    assert not found.authorize(ALICE, "h", READ, TOPIC, "t")


@pytest.mark.parametrize(
    ("entries", "allowed"),
    [
        ([], False),
        ([acl("t", WRITE)], True),
        ([acl("t", WRITE), acl("t", WRITE, DENY)], False),
        ([acl("t", WRITE), acl("*", WRITE, DENY)], False),
        ([acl("tt", WRITE), acl("t", WRITE, DENY, PREFIXED)], False),
        ([acl("t", WRITE, pattern=PREFIXED), acl("t", WRITE, DENY)], True),
        ([acl("*", WRITE), acl("t", ALL, DENY)], True),
        ([acl("t", WRITE), acl("u", WRITE, DENY)], True),
        ([acl("t", WRITE, type=GROUP)], False),
        ([acl("t", READ)], False),
        ([acl("t", WRITE, host="other")], False),
        ([acl("t", WRITE, permission=0), acl("*", WRITE, permission=0)], False),
    ],
)
def test_authorize_by_resource_type(entries: list[Acl], allowed: bool) -> None:
    assert authorizer(*entries).authorize_by_resource_type(ALICE, "h", WRITE, TOPIC) == allowed


def test_super_users_and_open_resources_count_for_a_resource_type() -> None:
    assert authorizer().authorize_by_resource_type("User:root", "h", WRITE, TOPIC)
    assert authorizer(everyone=True).authorize_by_resource_type(ALICE, "h", WRITE, TOPIC)


def test_a_snapshot_ends_the_cached_decisions() -> None:
    image, delta = MetadataImage("c"), MetadataDelta()
    image.acls.update({b"1": acl("t", READ)})
    found = Authorizer(image, frozenset(), False)
    assert found.authorize(ALICE, "h", READ, TOPIC, "t")
    image.acls, delta.is_snapshot = AclTable(), True
    found.metadata_changed(image, delta)
    assert not found.authorize(ALICE, "h", READ, TOPIC, "t")


def test_the_cache_of_decisions_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.kafka.security.authorizer._CACHE_MAX", 3)
    found = authorizer(acl("*", READ))
    assert all(found.authorize(ALICE, "h", READ, TOPIC, name) for name in "abcde")
    assert 1 < len(found._cache) <= 3


def filter_of(name: str | None, pattern: int, principal: str | None = None) -> Message:
    fields = {"resource_name_filter": name, "pattern_type_filter": pattern, "principal_filter": principal}
    return {**fields, "resource_type_filter": ANY, "host_filter": None, "operation": ANY, "permission_type": ANY}


def test_indexes_find_the_same_entries_as_a_scan_while_they_change() -> None:
    random, table = Random(1), AclTable()
    names, principals = ["*", "*a", "a", "ab", "abc", "b", "ba"], [ALICE, "User:bob", "User:*"]
    for _ in range(200):
        others: Message = {"type": random.choice((2, 3)), "principal": random.choice(principals)}
        new = acl(random.choice(names), READ, pattern=random.choice((LITERAL, PREFIXED)), **others)
        table.pop(bytes([random.randrange(12)]), None)
        assert table.has(new) == (new in table.values())
        table[bytes([random.randrange(12)])] = new
        assert set(table.of_principal(ALICE)) == {entry for entry in table.values() if entry.principal != "User:bob"}
        for name in ("", "abcd", *names):
            scanned = {entry for entry in table.values() if entry.type == TOPIC and entry.matches_resource(name)}
            assert set(table.of_resource(TOPIC, name)) == scanned
        for name_filter in (None, "abcd", *names):
            row = filter_of(name_filter, random.choice((ANY, MATCH, LITERAL, PREFIXED)), random.choice((None, ALICE)))
            assert table.matching(row) == {id_: entry for id_, entry in table.items() if matches_filter(row, entry)}


def test_a_change_and_a_search_read_no_unrelated_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    table = AclTable({name.encode(): acl(name, READ) for name in "abcde"})
    assert table.has(acl("a", READ))
    indexed, compared = Mock(wraps=table._index), Mock(wraps=matches_filter)
    monkeypatch.setattr(table, "_index", indexed)
    monkeypatch.setattr("quorate.servers.kafka.metadata.acls.matches_filter", compared)
    table[b"z"] = acl("z", READ)
    assert [*table.matching(filter_of("z", LITERAL))] == [b"z"]
    assert (indexed.call_count, compared.call_count) == (1, 1)


# ---- whole nodes


class SecuredNodes(Nodes):
    """A cluster with an authorizer. ANONYMOUS on the inter-broker listener is a super user.

    Clients authenticate on a second listener.
    """

    super_users = "User:root;User:ANONYMOUS"

    def config(self, node: int) -> ServerConfig:
        config = super().config(node)
        host = self.address(node)
        config.listeners.append(Listener("CLIENTS", host, SECURED, "SASL_PLAINTEXT", (host, SECURED)))
        config.values = {**config.values, "authorizer.class.name": AUTHORIZER}
        config.security = SecurityConfig(
            {
                "super.users": self.super_users,
                "sasl.enabled.mechanisms": "PLAIN",
                "listener.name.clients.plain.sasl.jaas.config": (
                    'org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="a" user_root="r";'
                ),
            }
        )
        return config


def logged_in(nodes: Nodes, user: str, password: str) -> Client:
    client = Client(nodes, 1, SECURED)
    assert client.request(Api.SASL_HANDSHAKE, 1, mechanism="PLAIN")["error_code"] == 0
    credentials = f"\0{user}\0{password}".encode()
    assert client.request(Api.SASL_AUTHENTICATE, 2, auth_bytes=credentials)["error_code"] == 0
    return client


def grant(client: Client, entry: Acl) -> None:
    row = {
        "resource_type": entry.type,
        "resource_name": entry.name,
        "resource_pattern_type": entry.pattern,
        "principal": entry.principal,
        "host": entry.host,
        "operation": entry.operation,
        "permission_type": entry.permission,
    }
    assert client.request(Api.CREATE_ACLS, 3, creations=[row])["results"][0]["error_code"] == 0


def create(client: Client, name: str) -> int:
    row = {"name": name, "num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": []}
    response = client.request(Api.CREATE_TOPICS, 7, topics=[row], timeout_ms=10_000, validate_only=False)
    return int(response["topics"][0]["error_code"])


def match_all_filter() -> Message:
    return {
        "resource_type_filter": 1,
        "resource_name_filter": None,
        "pattern_type_filter": 1,
        "principal_filter": None,
        "host_filter": None,
        "operation": 1,
        "permission_type": 1,
    }


def test_every_api_has_a_rule() -> None:
    nodes = SecuredNodes()
    broker = nodes.nodes[1].broker
    assert broker is not None
    assert broker.dispatcher._handlers.keys() <= RULES.keys()


def test_acls_are_created_and_deleted_and_survive_a_restart() -> None:
    nodes = SecuredNodes()
    nodes.serve()
    root, alice = logged_in(nodes, "root", "r"), logged_in(nodes, "alice", "a")
    assert create(alice, "t") == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    grant(root, acl(CLUSTER_NAME, CREATE, type=CLUSTER))
    assert create(alice, "t") == 0
    assert alice.request(Api.METADATA, 9, topics=None)["topics"] == []
    grant(root, acl("t", DESCRIBE))
    nodes.kill(1)
    nodes.start(1)
    nodes.serve()
    alice = logged_in(nodes, "alice", "a")
    (topic,) = alice.request(Api.METADATA, 9, topics=None, include_topic_authorized_operations=True)["topics"]
    assert topic["topic_authorized_operations"] == 1 << DESCRIBE
    denied = alice.request(Api.DELETE_ACLS, 3, filters=[match_all_filter()])
    assert denied["filter_results"][0]["error_code"] == ErrorCode.CLUSTER_AUTHORIZATION_FAILED
    gone = logged_in(nodes, "root", "r").request(Api.DELETE_ACLS, 3, filters=[match_all_filter()])
    assert len(gone["filter_results"][0]["matching_acls"]) == 2
    assert alice.request(Api.METADATA, 9, topics=None)["topics"] == []


def test_nodes_start_when_they_are_super_users() -> None:
    nodes = SecuredNodes(3)
    nodes.serve()


# ---- principals from certificates


@pytest.mark.parametrize(
    ("rules", "name"),
    [
        ("", "User:CN=Duke,OU=Java,O=Oracle"),
        ("RULE:^CN=(.*?),.*$/$1/", "User:Duke"),
        ("RULE:^CN=(.*?),OU=(.*?),.*$/$1@$2/L", "User:duke@java"),
        ("RULE:^OU=.*$/x/, RULE:^CN=(.*?),.*$/$1/U,DEFAULT", "User:DUKE"),
        ("RULE:^OU=.*$/x/,DEFAULT", "User:CN=Duke,OU=Java,O=Oracle"),
        ("RULE:^OU=.*$/x/", None),
    ],
)
def test_principal_mapping_rules(rules: str, name: str | None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.kafka.security.principals.subject", bytes.decode)
    assert SslPrincipalMapper(rules).principal(b"CN=Duke,OU=Java,O=Oracle") == name


def root_and_alice() -> tuple[Client, Client]:
    nodes = SecuredNodes()
    nodes.serve()
    return logged_in(nodes, "root", "r"), logged_in(nodes, "alice", "a")


def test_lagging_broker_rejects_unauthorized_deletion_by_topic_id() -> None:
    root, alice = root_and_alice()
    assert create(root, "t") == 0
    # The controller uses its own image, which still has the topic.
    topic_id, _ = root.nodes.nodes[1].metadata.image.topic_ids.popitem()
    response = alice.request(Api.DELETE_TOPICS, 6, topics=[{"name": None, "topic_id": topic_id}], timeout_ms=1000)
    assert response["responses"][0]["error_code"] == ErrorCode.UNKNOWN_TOPIC_ID


def test_unauthorized_client_cannot_begin_a_transaction_without_partitions() -> None:
    nodes = SecuredNodes(transaction_state_log_replication_factor=1, transaction_state_log_num_partitions=1)
    nodes.serve()
    owner = Producer(nodes)
    assert owner.begin() == 0
    identity = {f"v3_and_below_{key}": value for key, value in owner.identity().items()}
    logged_in(nodes, "alice", "a").request(Api.ADD_PARTITIONS_TO_TXN, 3, **identity)
    (row,) = owner.client.request(Api.DESCRIBE_TRANSACTIONS, 0, transactional_ids=[owner.name])["transaction_states"]
    assert row["transaction_state"] == "Empty"


def test_cursor_does_not_reveal_an_unauthorized_topic() -> None:
    root, alice = root_and_alice()
    for name in ("a", "hidden", "z"):
        assert create(root, name) == 0
    response = alice.request(Api.DESCRIBE_TOPIC_PARTITIONS, 0, topics=[], response_partition_limit=1)
    assert (response["topics"], response["next_cursor"]) == ([], None)
    for name in "az":
        grant(root, acl(name, DESCRIBE))
    response = alice.request(Api.DESCRIBE_TOPIC_PARTITIONS, 0, topics=[], response_partition_limit=1)
    assert response["next_cursor"]["topic_name"] == "z"


def test_unauthorized_client_gets_no_follower_fetch_session() -> None:
    root, alice = root_and_alice()
    fetch = {"replica_state": {"replica_id": 2}, "session_epoch": 0}
    assert root.request(Api.FETCH, 17, **fetch)["session_id"] != 0
    response = alice.request(Api.FETCH, 17, **fetch)
    assert (response["error_code"], response["session_id"]) == (ErrorCode.TOPIC_AUTHORIZATION_FAILED, 0)


def test_waiting_follower_gets_no_records_after_its_acl_is_deleted() -> None:
    nodes = SecuredNodes(2)
    nodes.serve()
    root, alice = logged_in(nodes, "root", "r"), logged_in(nodes, "alice", "a")
    topic = {"name": "t", "num_partitions": -1, "replication_factor": -1}
    assignments = [{"partition_index": 0, "broker_ids": [1, 2]}]
    root.request(Api.CREATE_TOPICS, 7, topics=[{**topic, "assignments": assignments}], timeout_ms=10_000)
    grant(root, acl(CLUSTER_NAME, CLUSTER_ACTION, type=CLUSTER))
    nodes.advance(1)
    rows = [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1000}]
    topics = [{"topic_id": nodes.nodes[1].metadata.image.topics["t"].id, "partitions": rows}]
    fetch = {"replica_state": {"replica_id": 2}, "topics": topics, "min_bytes": 1, "max_bytes": 1000}
    assert alice.request(Api.FETCH, 17, **fetch, session_epoch=0)["error_code"] == 0
    waiting = alice.begin(Api.FETCH, 17, **fetch, session_epoch=1, max_wait_ms=60_000)
    root.request(Api.DELETE_ACLS, 3, filters=[match_all_filter()])
    nodes.advance(1)
    assert waiting() is None
    assert produce(root, "t", batch("secret"))["error_code"] == 0
    nodes.until(lambda: waiting() is not None)
    assert b"secret" not in b"".join(alice.responses.values())


def test_decisions_about_long_names_are_not_cached() -> None:
    found = authorizer(acl("*", READ))
    assert found.authorize(ALICE, "h", READ, TOPIC, "x" * 1000)
    assert not found._cache


def test_regex_matches_only_topics_that_the_member_may_describe() -> None:
    nodes = SecuredNodes()
    nodes.serve()
    coordinator(nodes, "g")
    clients = {user: logged_in(nodes, user, user[0]) for user in ("root", "alice")}
    root = clients["root"]
    for name in "tuvw":
        create(root, name)
    grant(root, acl("g", READ, type=GROUP))
    grant(root, acl("t", READ))
    epochs = dict.fromkeys(clients, 0)

    def topics(user: str) -> str:
        fields: Message = {"subscribed_topic_names": [], "rebalance_timeout_ms": 60_000, "topic_partitions": []}
        response = consumer_heartbeat(clients[user], user, epochs[user], subscribed_topic_regex="[t-w]", **fields)
        epochs[user] = response["member_epoch"]
        known = nodes.nodes[1].metadata.image.topic_ids
        return "".join(sorted(known[row["topic_id"]].name for row in response["assignment"]["topic_partitions"]))

    assert topics("alice") == "t"
    assert topics("root") == ""
    nodes.advance(1)  # The assignment interval.
    assert [topics("root"), topics("alice")] == ["uvw", "t"]
    grant(root, acl("t", DESCRIBE, DENY))
    assert [topics("alice"), topics("root")] == ["", "uvw"], "a hidden topic is revoked before the next assignment"
    nodes.advance(1)
    assert [topics("alice"), topics("root")] == ["", "tuvw"]
    nodes.kill(1)
    nodes.start(1)
    nodes.serve()
    coordinator(nodes, "g")
    clients = {user: logged_in(nodes, user, user[0]) for user in clients}
    topics("root")
    assert [topics("alice"), topics("root")] == ["", "tuvw"]


def test_offset_fetch_without_groups_gets_an_empty_response() -> None:
    nodes = SecuredNodes()
    nodes.serve()
    assert logged_in(nodes, "root", "r").request(Api.OFFSET_FETCH, 8, groups=[])["groups"] == []
