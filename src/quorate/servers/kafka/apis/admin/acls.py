"""DescribeAcls, CreateAcls and DeleteAcls (versions 1 to 3; KIP-140, KIP-290). Mirrors Kafka's ``AclApis``.

Without an authorizer, they fail with SECURITY_DISABLED.
"""

from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.apis.forwarding import ForwardingManager
from quorate.servers.kafka.metadata.acls import UNKNOWN, Acl, has_unknown_fields
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, Message

_NO_AUTHORIZER: Final = {"error_code": ErrorCode.SECURITY_DISABLED, "error_message": "No Authorizer is configured."}


class AclApis:
    """The ACL handlers. ``authorizing`` is true if this broker has an authorizer."""

    def __init__(self, image: MetadataImage, forwarding: ForwardingManager, authorizing: bool) -> None:
        self._image = image
        self._forwarding = forwarding
        self._authorizing = authorizing

    def handlers(self) -> dict[Api, Handler]:
        return {Api.DESCRIBE_ACLS: self.describe, Api.CREATE_ACLS: self.create, Api.DELETE_ACLS: self.delete}

    def describe(self, request: Request) -> None:
        """Handle DescribeAcls.

        Like the other two handlers, it raises RemoteProtocolError for enum values that no client sends. Kafka also
        closes the connection in that case.
        """
        if not self._authorizing:
            request.respond({**_NO_AUTHORIZER, "error_message": "No Authorizer is configured on the broker"})
            return
        _check(request.message)
        found: dict[tuple[int, str, int], list[Message]] = {}
        for acl in self._image.acls.matching(request.message).values():
            found.setdefault((acl.type, acl.name, acl.pattern), []).append(_entry(acl))
        request.respond(
            {
                "resources": [
                    {"resource_type": type_, "resource_name": name, "pattern_type": pattern, "acls": rows}
                    for (type_, name, pattern), rows in found.items()
                ]
            }
        )

    def create(self, request: Request) -> None:
        rows = request.message["creations"]
        if not self._authorizing:
            request.respond({"results": [_NO_AUTHORIZER for _ in rows]})
            return
        for row in rows:
            names = ("resource_type", "resource_pattern_type", "operation", "permission_type")
            if any(row[name] == UNKNOWN for name in names):
                raise RemoteProtocolError(
                    "CreateAcls: the resource type, pattern type, operation or permission is UNKNOWN"
                )
        self._forwarding.forward(request)

    def delete(self, request: Request) -> None:
        filters = request.message["filters"]
        if not self._authorizing:
            request.respond({"filter_results": [_NO_AUTHORIZER for _ in filters]})
            return
        for acl_filter in filters:
            _check(acl_filter)
        self._forwarding.forward(request)


def _check(acl_filter: Message) -> None:
    if has_unknown_fields(acl_filter):
        raise RemoteProtocolError("ACL filter: the resource type, pattern type, operation or permission is UNKNOWN")


def _entry(acl: Acl) -> Message:
    return {
        "principal": acl.principal,
        "host": acl.host,
        "operation": acl.operation,
        "permission_type": acl.permission,
    }
