"""ACL-based authorization, with the rules of Kafka's ``StandardAuthorizer``.

A matching DENY entry wins over any ALLOW entry. Without a matching entry, access is denied, unless the resource has no
ACLs at all and ``allow.everyone.if.no.acl.found`` is set.
"""

from typing import Final

from quorate.servers.kafka.metadata.acls import (
    ALL,
    ALLOW,
    ALTER,
    ALTER_CONFIGS,
    DELETE,
    DENY,
    DESCRIBE,
    DESCRIBE_CONFIGS,
    PREFIXED,
    READ,
    WILDCARD,
    WILDCARD_PRINCIPAL,
    WRITE,
    Acl,
)
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage

_IMPLIED_BY: Final = {
    DESCRIBE: frozenset((DESCRIBE, READ, WRITE, DELETE, ALTER)),
    DESCRIBE_CONFIGS: frozenset((DESCRIBE_CONFIGS, ALTER_CONFIGS)),
}
"""Maps an operation to the operations that imply it. For example, an ACL that allows READ also allows DESCRIBE."""
_CACHE_MAX: Final = 100_000
"""The maximum number of cached decisions."""
_PRINCIPALS_MAX: Final = 10_000
"""The maximum number of cached results of ``has_rights``."""
_CACHED_NAME_MAX: Final = 255
"""Decisions about resource names with more characters are not cached, because clients choose the names."""
_PROBE_NAME: Final = "hardcode"
"""An arbitrary resource name. Kafka uses it to find out whether a principal has access to all resources of a type."""


class Authorizer:
    """The authorizer, with a cache of decisions. It implements ``MetadataListener``.

    Args:
        super_users: The principals (``User:NAME``) that may do everything.
        everyone: Whether a resource without ACLs is open to all users.
    """

    def __init__(self, image: MetadataImage, super_users: frozenset[str], everyone: bool) -> None:
        self._image = image
        self._super_users = super_users
        self._allow_if_no_acl = everyone
        self._cache: dict[tuple[str, str, int, int, str], bool] = {}
        self._has_allow_entry: dict[str, bool] = {}

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if delta.acls or delta.is_snapshot:
            self._cache.clear()
            self._has_allow_entry.clear()

    def has_rights(self, principal: str) -> bool:
        """Return False if the principal is denied everything, whatever the resource and the host."""
        if self._allow_if_no_acl or principal in self._super_users:
            return True
        found = self._has_allow_entry.get(principal)
        if found is None:
            found = any(acl.permission == ALLOW for acl in self._image.acls.of_principal(principal))
            if len(self._has_allow_entry) >= _PRINCIPALS_MAX:
                self._has_allow_entry.clear()
            self._has_allow_entry[principal] = found
        return found

    def authorize(self, principal: str, host: str, operation: int, type: int, name: str) -> bool:
        """Return whether the principal may perform the operation on a resource. ``host`` is the client's IP address."""
        if principal in self._super_users:
            return True
        key = (principal, host, operation, type, name)
        found = self._cache.get(key)
        if found is None:
            if not self.has_rights(principal):
                return False  # Not cached, so that a client without any rights cannot fill the cache.
            if len(name) > _CACHED_NAME_MAX:
                return self._decide(*key)
            if len(self._cache) >= _CACHE_MAX:
                self._cache.clear()
            found = self._cache[key] = self._decide(*key)
        return found

    def _decide(self, principal: str, host: str, operation: int, type: int, name: str) -> bool:
        sufficient = _IMPLIED_BY.get(operation, (operation,))
        acls = self._image.acls.of_resource(type, name)
        allowed = False
        for acl in acls:
            if not _applies_to(acl, principal, host):
                continue
            if acl.permission == DENY:
                if acl.operation in (operation, ALL):
                    return False
            elif acl.permission == ALLOW and (acl.operation == ALL or acl.operation in sufficient):
                allowed = True
        return allowed or (not acls and self._allow_if_no_acl)

    def authorize_by_resource_type(self, principal: str, host: str, operation: int, type: int) -> bool:
        """Return whether the principal may perform the operation on at least one possible resource of this type."""
        if self.authorize(principal, host, operation, type, _PROBE_NAME):
            return True
        own = [
            acl
            for acl in self._image.acls.of_principal(principal)
            if acl.type == type and acl.operation in (operation, ALL) and _applies_to(acl, principal, host)
        ]
        denied = [acl for acl in own if acl.permission == DENY]
        return any(acl.permission == ALLOW and not any(_overrides(other, acl) for other in denied) for acl in own)


def _applies_to(acl: Acl, principal: str, host: str) -> bool:
    return acl.principal in (principal, WILDCARD_PRINCIPAL) and acl.host in (host, WILDCARD)


def _overrides(denied: Acl, allowed: Acl) -> bool:
    """Return whether the DENY entry covers every resource of the ALLOW entry."""
    if denied.pattern == PREFIXED:
        return allowed.name.startswith(denied.name)
    return denied.name == WILDCARD or (denied.name == allowed.name and allowed.pattern != PREFIXED)
