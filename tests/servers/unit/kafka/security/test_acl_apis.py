"""DescribeAcls, CreateAcls and DeleteAcls, and the controller's records for them."""

from random import Random

import pytest
from tests.servers.unit.kafka.security.test_authorizer import ALICE, SecuredNodes, acl, grant, match_all_filter
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.controller import acls
from quorate.servers.kafka.controller.result_builder import ResultBuilder
from quorate.servers.kafka.metadata.acls import (
    ANY,
    CLUSTER,
    CLUSTER_NAME,
    DENY,
    GROUP,
    LITERAL,
    MATCH,
    PREFIXED,
    READ,
    TOPIC,
    UNKNOWN,
    WRITE,
    Acl,
    acl_of,
    row_of,
)
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.protocol import Api, ErrorCode, Message

pytestmark = pytest.mark.slow

ENTRY = acl("topic", READ)
ENTRIES = [
    ENTRY,
    acl("top", READ, pattern=PREFIXED),
    acl("*", READ),
    acl("other", WRITE, DENY, type=GROUP, principal="User:bob", host="10.0.0.1"),
]


def builder_with(*entries: Acl) -> ResultBuilder:
    image = MetadataImage("c")
    image.acls.update({bytes([number]): entry for number, entry in enumerate(entries)})
    return ResultBuilder(image, Random(1), lambda name: None, lambda broker: True)


def creation(entry: Acl) -> Message:
    row = row_of(entry)
    row["resource_pattern_type"] = row.pop("pattern_type")
    return row


@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        (ENTRY._replace(type=CLUSTER), "The only valid name for the CLUSTER resource"),
        (ENTRY._replace(name=""), "Invalid empty resource name"),
        (ENTRY._replace(type=99), "Invalid resourceType"),
        (ENTRY._replace(operation=99), "Invalid operation"),
        (ENTRY._replace(permission=99), "Invalid permissionType"),
        (ENTRY._replace(principal="alice"), "Could not parse principal"),
        (ENTRY._replace(host=""), "Host pattern cannot be null or empty"),
        (ENTRY._replace(operation=ANY), ""),
        (ENTRY._replace(pattern=MATCH), ""),
    ],
)
def test_an_invalid_acl_is_rejected_alone(entry: Acl, reason: str) -> None:
    builder, valid = builder_with(), ENTRY._replace(type=CLUSTER, name=CLUSTER_NAME)
    rejected, accepted = acls.create(builder, {"creations": [creation(entry), creation(valid)]})["results"]
    assert rejected["error_code"] == (ErrorCode.INVALID_REQUEST if reason else ErrorCode.UNKNOWN_SERVER_ERROR)
    assert (rejected["error_message"] or "").startswith(reason)
    assert (accepted["error_code"], [acl_of(record) for _, record in builder.records]) == (0, [valid])


def test_an_acl_is_stored_once() -> None:
    builder = builder_with(ENTRY)
    results = acls.create(builder, {"creations": [creation(ENTRIES[at]) for at in (0, 1, 1)]})["results"]
    assert [one["error_code"] for one in results] == [0, 0, 0]
    assert [acl_of(record) for _, record in builder.records] == [ENTRIES[1]]


@pytest.mark.parametrize(
    ("fields", "deleted"),
    [
        ({}, [0, 1, 2, 3]),
        ({"resource_name_filter": "topic"}, [0]),
        ({"resource_name_filter": "topic", "pattern_type_filter": MATCH}, [0, 1, 2]),
        ({"pattern_type_filter": MATCH}, [0, 1, 2, 3]),
        ({"pattern_type_filter": PREFIXED}, [1]),
        ({"resource_type_filter": GROUP}, [3]),
        ({"principal_filter": "User:bob"}, [3]),
        ({"host_filter": "10.0.0.1"}, [3]),
        ({"operation": WRITE}, [3]),
        ({"permission_type": DENY}, [3]),
    ],
)
def test_a_filter_deletes_only_the_acls_that_match_all_its_fields(fields: Message, deleted: list[int]) -> None:
    builder = builder_with(*ENTRIES)
    results = acls.delete(builder, {"filters": [match_all_filter() | fields] * 2})["filter_results"]
    assert [[ENTRIES.index(acl_of(row)) for row in one["matching_acls"]] for one in results] == [deleted] * 2
    assert [record["id"][0] for _, record in builder.records] == deleted


def test_described_acls_are_grouped_by_resource_and_an_unknown_code_changes_nothing() -> None:
    nodes = SecuredNodes()
    nodes.serve()
    client = Client(nodes, 1)
    for entry in (ENTRY, ENTRY._replace(operation=WRITE), ENTRIES[3]):
        grant(client, entry)
    unknown = match_all_filter() | {"operation": UNKNOWN}
    requests: list[tuple[Api, Message]] = [
        (Api.DESCRIBE_ACLS, unknown),
        (Api.DELETE_ACLS, {"filters": [match_all_filter(), unknown]}),
        (Api.CREATE_ACLS, {"creations": [creation(ENTRIES[1]), creation(ENTRY._replace(type=UNKNOWN))]}),
    ]
    for api, message in requests:
        with pytest.raises(AssertionError, match="the connection ended"):
            Client(nodes, 1).request(api, 3, **message)
    nodes.advance(0.1)
    (found,) = client.request(Api.DESCRIBE_ACLS, 3, **match_all_filter() | {"principal_filter": ALICE})["resources"]
    assert (found["resource_type"], found["resource_name"], found["pattern_type"]) == (TOPIC, "topic", LITERAL)
    assert [row["operation"] for row in found["acls"]] == [READ, WRITE]


def test_without_an_authorizer_no_acl_is_stored() -> None:
    nodes = Nodes()
    nodes.serve()
    client = Client(nodes, 1)
    unknown = match_all_filter() | {"operation": UNKNOWN}
    rows = [
        *client.request(Api.DELETE_ACLS, 3, filters=[unknown])["filter_results"],
        *client.request(Api.CREATE_ACLS, 3, creations=[creation(ENTRY)])["results"],
        client.request(Api.DESCRIBE_ACLS, 3, **unknown),
    ]
    assert [row["error_code"] for row in rows] == [ErrorCode.SECURITY_DISABLED] * 3
    nodes.advance(0.1)
    assert (client.close_reason, nodes.nodes[1].metadata.image.acls) == ("", {})
