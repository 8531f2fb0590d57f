"""CreateAcls and DeleteAcls on the controller. Mirrors Kafka's ``AclControlManager``."""

from quorate.servers.kafka.controller.result_builder import ResultBuilder, result
from quorate.servers.kafka.metadata.acls import (
    ALLOW,
    ANY,
    CLUSTER,
    CLUSTER_NAME,
    DENY,
    LITERAL,
    OPERATIONS,
    PREFIXED,
    RESOURCE_TYPES,
    Acl,
    acl_of,
    row_of,
)
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message


def create(builder: ResultBuilder, request: Message) -> Message:
    """Handle CreateAcls. An ACL that already exists succeeds without a record."""
    added: set[Acl] = set()
    results = []
    for row in request["creations"]:
        acl = acl_of(row, pattern="resource_pattern_type")
        try:
            _check(acl)
        except KafkaError as error:
            results.append(result(error))
            continue
        if acl not in added and not builder.image.acls.has(acl):
            added.add(acl)
            builder.add("AccessControlEntryRecord", {"id": builder.random.randbytes(16), **row_of(acl)})
        results.append({"error_code": ErrorCode.NONE})
    return {"results": results}


def _check(acl: Acl) -> None:
    """Raise KafkaError if the ACL is invalid."""
    reason = None
    if acl.type == CLUSTER and acl.name != CLUSTER_NAME:
        reason = f"The only valid name for the CLUSTER resource is {CLUSTER_NAME}"
    elif not acl.name:
        reason = "Invalid empty resource name"
    elif ANY in (acl.type, acl.operation, acl.permission) or acl.pattern not in (LITERAL, PREFIXED):
        raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR)
    elif acl.type not in RESOURCE_TYPES:
        reason = "Invalid resourceType UNKNOWN"
    elif acl.operation not in OPERATIONS:
        reason = "Invalid operation UNKNOWN"
    elif acl.permission not in (DENY, ALLOW):
        reason = "Invalid permissionType UNKNOWN"
    elif ":" not in acl.principal:
        reason = (
            f"Could not parse principal from `{acl.principal}` (no colon is present separating the principal type "
            "from the principal name)"
        )
    elif not acl.host:
        reason = "Host pattern cannot be null or empty"
    if reason:
        raise KafkaError(ErrorCode.INVALID_REQUEST, reason)


def delete(builder: ResultBuilder, request: Message) -> Message:
    """Handle DeleteAcls: remove every ACL that matches a filter."""
    gone: dict[bytes, None] = {}
    results = []
    for acl_filter in request["filters"]:
        found = builder.image.acls.matching(acl_filter)
        gone |= dict.fromkeys(found)
        rows = [{"error_code": ErrorCode.NONE, "error_message": None, **row_of(acl)} for acl in found.values()]
        results.append({"error_code": ErrorCode.NONE, "error_message": None, "matching_acls": rows})
    for id_ in gone:
        builder.add("RemoveAccessControlEntryRecord", {"id": id_})
    return {"filter_results": results}
