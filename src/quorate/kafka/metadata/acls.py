"""ACL entries and ACL filters. The numeric codes are those of Kafka's protocol and metadata records."""

from typing import NamedTuple

from quorate.kafka.protocol import Message

UNKNOWN, ANY = 0, 1
"""Codes that every enumeration below has: an unknown value, and the filter value that matches everything."""

TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID = 2, 3, 4, 5
RESOURCE_TYPES = range(TOPIC, 8)
CLUSTER_NAME = "kafka-cluster"
"""The name of the only resource of type CLUSTER."""

MATCH, LITERAL, PREFIXED = 2, 3, 4
"""The pattern types. A LITERAL entry names one resource, and a PREFIXED entry gives a prefix of names.

A filter with MATCH finds all entries that apply to a resource.
"""
WILDCARD = "*"
"""The wildcard for a literal resource name, a host or a user name."""

ALL, READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, CLUSTER_ACTION = range(2, 10)
DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE = 10, 11, 12
OPERATIONS = range(ALL, 16)

DENY, ALLOW = 2, 3

WILDCARD_PRINCIPAL = "User:*"


class Acl(NamedTuple):
    """One ACL entry with its resource pattern (Kafka's ``AclBinding``)."""

    type: int
    name: str
    pattern: int
    principal: str
    host: str
    operation: int
    permission: int

    def matches_resource(self, name: str) -> bool:
        """Return whether the entry applies to the resource with this name."""
        if self.pattern == PREFIXED:
            return name.startswith(self.name)
        return self.name in (name, WILDCARD)


def acl_of(message: Message, pattern: str = "pattern_type") -> Acl:
    """Return the entry in a metadata record or in a row of CreateAcls."""
    return Acl(
        message["resource_type"],
        message["resource_name"],
        message[pattern],
        message["principal"],
        message["host"],
        message["operation"],
        message["permission_type"],
    )


def row_of(acl: Acl) -> Message:
    """Return the entry's fields as records and responses name them."""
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
    """Return whether the entry matches a DescribeAcls request or a filter of DeleteAcls."""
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
    """Return whether any field of a filter has the code UNKNOWN."""
    names = ("resource_type_filter", "pattern_type_filter", "operation", "permission_type")
    return any(acl_filter[name] == UNKNOWN for name in names)
