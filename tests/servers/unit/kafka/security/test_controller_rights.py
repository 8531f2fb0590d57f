"""The controller listener checks the rights for each request. Alice and the nodes are not super users."""

import pytest
from tests.servers.unit.kafka.security.test_authorizer import ALICE, acl, create, grant, match_all_filter
from tests.servers.unit.kafka.security.test_reauthentication import PACKAGE, SECURED, SecuredNodes, log_in
from tests.support.kafka_nodes import CONTROLLER_PORT, Client

from quorate.servers.consensus.paxos.handshake import MAGIC
from quorate.servers.kafka.apis.authorization.rules import CONTROLLER_RULES, RULES
from quorate.servers.kafka.config.security import AUTHORIZER
from quorate.servers.kafka.metadata.acls import ALL, ALTER, CLUSTER, CLUSTER_ACTION, CLUSTER_NAME, CREATE
from quorate.servers.kafka.protocol import Api, ErrorCode, Message, decode_response, encode_request
from quorate.servers.kafka.protocol.apis import VERSIONS
from quorate.servers.kafka.protocol.messages import pack

pytestmark = pytest.mark.slow

DENIED = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
AS_NODE = acl(CLUSTER_NAME, CLUSTER_ACTION, type=CLUSTER)
USERS = (
    f'{PACKAGE}.plain.PlainLoginModule required username="node" password="p" '
    'user_node="p" user_root="p" user_alice="p";'
)


def connect(nodes: SecuredNodes, user: str, node: int = 1, port: int = CONTROLLER_PORT) -> Client:
    client = Client(nodes, node, port)
    assert log_in(client, token=f"\0{user}\0p".encode())["error_code"] == 0
    return client


@pytest.fixture
def nodes() -> SecuredNodes:
    logins = {f"listener.name.{name}.plain.sasl.jaas.config": USERS for name in ("inside", "controller")}
    nodes = SecuredNodes(1, AUTHORIZER, super_users="User:root", **logins)
    nodes.until(lambda: 1 in nodes.ready)
    grant(connect(nodes, "root"), AS_NODE._replace(principal="User:node"))
    nodes.serve()
    return nodes


def revoke(root: Client) -> None:
    root.request(Api.DELETE_ACLS, 3, filters=[{**match_all_filter(), "principal_filter": ALICE}])


def test_every_api_has_a_rule(nodes: SecuredNodes) -> None:
    served = connect(nodes, "alice").request(Api.API_VERSIONS, 0)["api_keys"]
    assert {row["api_key"] for row in served} <= CONTROLLER_RULES.keys()


def test_requests_of_nodes_need_cluster_action(nodes: SecuredNodes) -> None:
    grant(connect(nodes, "root"), AS_NODE._replace(operation=ALTER))
    alice = connect(nodes, "alice")
    for api in sorted(CONTROLLER_RULES.keys() - RULES.keys()):
        assert alice.request(api, VERSIONS[api][1])["error_code"] == DENIED, api
    assert alice.request(Api.FETCH, 17)["error_code"] == DENIED
    assert alice.request(Api.DESCRIBE_CLUSTER, 1, endpoint_type=2)["error_code"] == 0


def test_cluster_action_does_not_allow_administration(nodes: SecuredNodes) -> None:
    node = connect(nodes, "node")
    assert create(node, "t") == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert node.request(Api.CREATE_ACLS, 3, creations=[{}])["results"][0]["error_code"] == DENIED
    assert node.request(Api.DESCRIBE_QUORUM, 0)["error_code"] == DENIED
    assert node.request(Api.DESCRIBE_CLUSTER, 1, endpoint_type=2)["brokers"], "nodes find the voters in this way"


def test_grants_and_revocations_apply_to_an_open_connection(nodes: SecuredNodes) -> None:
    root, alice = connect(nodes, "root"), connect(nodes, "alice")
    assert create(alice, "t") == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert alice.request(Api.DESCRIBE_CLUSTER, 1, endpoint_type=2)["error_code"] == DENIED
    grant(root, acl("t", ALL))
    assert create(alice, "t") == 0
    rows = alice.request(Api.DELETE_TOPICS, 4, topic_names=["t", "u"])["responses"]
    assert [row["error_code"] for row in rows] == [0, ErrorCode.TOPIC_AUTHORIZATION_FAILED]
    revoke(root)
    assert create(alice, "t") == ErrorCode.TOPIC_AUTHORIZATION_FAILED


def test_broker_forwards_with_the_principal_and_host_of_its_client(nodes: SecuredNodes) -> None:
    grant(connect(nodes, "root", 2, SECURED), acl("t", ALL, host="10.0.1.1"))
    alice = connect(nodes, "alice", 2, SECURED)
    assert create(alice, "t") == 0
    resource = {"resource_type": 2, "resource_name": "t", "configs": [{"name": "retention.ms", "value": "1000"}]}
    assert alice.request(Api.INCREMENTAL_ALTER_CONFIGS, 1, resources=[resource])["responses"][0]["error_code"] == 0


def test_broker_creates_a_topic_on_first_use_with_the_rights_of_its_client(nodes: SecuredNodes) -> None:
    grant(connect(nodes, "root", 2, SECURED), acl("t", ALL))
    alice = connect(nodes, "alice", 2, SECURED)
    alice.request(Api.METADATA, 9, topics=[{"name": "t"}], allow_auto_topic_creation=True)
    nodes.advance(1)
    assert create(alice, "t") == ErrorCode.TOPIC_ALREADY_EXISTS


def test_controller_checks_an_envelope_and_its_contents(nodes: SecuredNodes) -> None:
    grant(connect(nodes, "root"), acl("t", CREATE))
    node = connect(nodes, "node")
    topics = [{"name": name, "num_partitions": 1, "replication_factor": 1} for name in "tu"]
    valid = {
        "request_data": encode_request(Api.CREATE_TOPICS, 7, 1, None, {"topics": topics})[4:],
        "request_principal": pack("DefaultPrincipalData", 0, {"type": "User", "name": "alice"}),
        "client_host_address": bytes(4),
    }

    def send(**changes: bytes) -> Message:
        return node.request(Api.ENVELOPE, 0, **(valid | changes))

    _, response = decode_response(Api.CREATE_TOPICS, 7, send()["response_data"])
    assert [row["error_code"] for row in response["topics"]] == [0, ErrorCode.TOPIC_AUTHORIZATION_FAILED]
    assert send(request_principal=b"")["error_code"] == ErrorCode.PRINCIPAL_DESERIALIZATION_FAILURE
    assert send(client_host_address=b"")["error_code"] == ErrorCode.INVALID_REQUEST
    nested = encode_request(Api.ENVELOPE, 0, 1, None, valid)[4:]
    assert send(request_data=nested)["error_code"] == ErrorCode.INVALID_REQUEST


@pytest.mark.parametrize("had_the_right", [False, True])
def test_quorum_protocol_needs_cluster_action_for_all_its_bytes(
    nodes: SecuredNodes, had_the_right: bool, caplog: pytest.LogCaptureFixture
) -> None:
    root, alice = connect(nodes, "root"), connect(nodes, "alice")
    if had_the_right:
        grant(root, AS_NODE)
    for part in (MAGIC[:2], MAGIC[2:]):
        alice.send(part)
        nodes.advance(0.01)
    if had_the_right:
        revoke(root)
        alice.send(b"\0")
        nodes.advance(0.01)
    assert alice.close_reason
    assert "User:alice from 10.0.1.1 is not authorized to join" in caplog.text
