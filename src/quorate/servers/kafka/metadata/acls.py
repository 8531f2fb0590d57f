"""ACL entries and ACL filters. The numeric codes are those of Kafka's protocol and metadata records."""

from collections.abc import Iterator, Mapping, MutableMapping
from typing import NamedTuple

from quorate.servers.kafka.protocol import Message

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


class AclTable(MutableMapping[bytes, Acl]):
    """The ACL entries by id, with indexes by resource name and by principal.

    The first search builds the indexes, and each change then updates them. A copy for a snapshot never needs them.
    """

    def __init__(self, entries: Mapping[bytes, Acl] | None = None) -> None:
        self._entries = dict(entries or {})
        self._indexed = False
        self._by_name: dict[str, dict[bytes, Acl]] = {}
        self._by_principal: dict[str, dict[bytes, Acl]] = {}
        self._prefix_lengths: set[int] = set()
        """The lengths of the names of all PREFIXED entries, including deleted ones."""

    def copy(self) -> AclTable:
        return AclTable(self._entries)

    def __getitem__(self, id_: bytes) -> Acl:
        return self._entries[id_]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._entries)

    def __len__(self) -> int:
        return len(self._entries)

    def __setitem__(self, id_: bytes, acl: Acl) -> None:
        self.pop(id_, None)
        self._entries[id_] = acl
        if self._indexed:
            self._index(id_, acl)

    def __delitem__(self, id_: bytes) -> None:
        acl = self._entries.pop(id_)
        if self._indexed:
            for index, key in ((self._by_name, acl.name), (self._by_principal, acl.principal)):
                del index[key][id_]
                if not index[key]:
                    del index[key]

    def _index(self, id_: bytes, acl: Acl) -> None:
        self._by_name.setdefault(acl.name, {})[id_] = acl
        self._by_principal.setdefault(acl.principal, {})[id_] = acl
        if acl.pattern == PREFIXED:
            self._prefix_lengths.add(len(acl.name))

    def _build_indexes(self) -> None:
        if not self._indexed:
            self._indexed = True
            for id_, acl in self._entries.items():
                self._index(id_, acl)

    def of_resource(self, type: int, name: str) -> list[Acl]:
        """Return the entries that apply to the resource."""
        self._build_indexes()
        names = {name, WILDCARD, *[name[:length] for length in self._prefix_lengths]}
        candidates = [acl for each in names for acl in self._by_name.get(each, {}).values()]
        return [acl for acl in candidates if acl.type == type and acl.matches_resource(name)]

    def of_principal(self, principal: str) -> list[Acl]:
        """Return the entries for the principal, and those for all users."""
        self._build_indexes()
        return [acl for each in (principal, WILDCARD_PRINCIPAL) for acl in self._by_principal.get(each, {}).values()]

    def has(self, acl: Acl) -> bool:
        """Return whether an equal entry exists."""
        self._build_indexes()
        return acl in min(self._by_name.get(acl.name, {}), self._by_principal.get(acl.principal, {}), key=len).values()

    def matching(self, acl_filter: Message) -> dict[bytes, Acl]:
        """Return the entries for which ``matches_filter`` is true, by id."""
        self._build_indexes()
        name, principal = acl_filter["resource_name_filter"], acl_filter["principal_filter"]
        if name is not None and acl_filter["pattern_type_filter"] != MATCH:
            candidates = self._by_name.get(name, {})
        else:
            candidates = self._entries if principal is None else self._by_principal.get(principal, {})
        return {id_: acl for id_, acl in candidates.items() if matches_filter(acl_filter, acl)}


def has_unknown_fields(acl_filter: Message) -> bool:
    """Return whether any field of a filter has the code UNKNOWN."""
    names = ("resource_type_filter", "pattern_type_filter", "operation", "permission_type")
    return any(acl_filter[name] == UNKNOWN for name in names)
