"""Entries of access control lists, and the filters that find them. Numbers are those of Kafka's protocol and of its metadata records."""

from typing import NamedTuple

from quorate.kafka.protocol import Message

UNKNOWN, ANY = 0, 1
"""Of all these numbers: what nobody knows, and in filters everything."""

TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID = 2, 3, 4, 5
RESOURCE_TYPES = range(TOPIC, 8)
CLUSTER_NAME = "kafka-cluster"
"""The only resource of the type CLUSTER."""

MATCH, LITERAL, PREFIXED = 2, 3, 4
"""Whether an entry's name is that of one resource, or how the names of several begin; filters with MATCH find what concerns a resource."""
WILDCARD = "*"
"""As a literal name, a host, and a user's name."""

ALL, READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, CLUSTER_ACTION = range(2, 10)
DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE = 10, 11, 12
OPERATIONS = range(ALL, 16)

DENY, ALLOW = 2, 3

WILDCARD_PRINCIPAL = "User:*"


class Acl(NamedTuple):
    type: int
    name: str
    pattern: int
    principal: str
    host: str
    operation: int
    permission: int

    def matches_resource(self, name: str) -> bool:
        """Whether it concerns the resource of that name."""
        if self.pattern == PREFIXED:
            return name.startswith(self.name)
        return self.name in (name, WILDCARD)


def acl_of(message: Message, pattern: str = "pattern_type", permission: str = "permission_type") -> Acl:
    """Of a record, or of a row of CreateAcls."""
    return Acl(
        message["resource_type"],
        message["resource_name"],
        message[pattern],
        message["principal"],
        message["host"],
        message["operation"],
        message[permission],
    )


def row_of(acl: Acl) -> Message:
    """As records and answers have it."""
    return {
        "resource_type": acl.type,
        "resource_name": acl.name,
        "pattern_type": acl.pattern,
        "principal": acl.principal,
        "host": acl.host,
        "operation": acl.operation,
        "permission_type": acl.permission,
    }


def matches_filter(acl_filter: Message, acl: Acl) -> bool:
    """``acl_filter``: a request of DescribeAcls, or a filter of DeleteAcls."""
    name, pattern = acl_filter["resource_name_filter"], acl_filter["pattern_type_filter"]
    if pattern == MATCH:
        named = name is None or acl.matches_resource(name)
    else:
        named = name in (None, acl.name) and pattern in (ANY, acl.pattern)
    return (
        named
        and acl_filter["resource_type_filter"] in (ANY, acl.type)
        and acl_filter["principal_filter"] in (None, acl.principal)
        and acl_filter["host_filter"] in (None, acl.host)
        and acl_filter["operation"] in (ANY, acl.operation)
        and acl_filter["permission_type"] in (ANY, acl.permission)
    )


def has_unknown_fields(acl_filter: Message) -> bool:
    """Whether a filter asks for what nobody knows."""
    names = ("resource_type_filter", "pattern_type_filter", "operation", "permission_type")
    return any(acl_filter[name] == UNKNOWN for name in names)
