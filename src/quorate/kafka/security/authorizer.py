"""Decides as Kafka's StandardAuthorizer does: whoever is denied is refused, whoever is allowed may go on, and nobody else may, unless nothing at all is said of the resource and the
configuration lets everybody in then."""

from typing import Final

from quorate.kafka.metadata.acls import (
    ALL,
    ALLOW,
    ALTER,
    ALTER_CONFIGS,
    DELETE,
    DENY,
    DESCRIBE,
    DESCRIBE_CONFIGS,
    EVERYBODY,
    EVERYTHING,
    PREFIXED,
    READ,
    WRITE,
    Acl,
)
from quorate.kafka.metadata.image import Delta, Image

_IMPLIED_BY: Final = {
    DESCRIBE: frozenset((DESCRIBE, READ, WRITE, DELETE, ALTER)),
    DESCRIBE_CONFIGS: frozenset((DESCRIBE_CONFIGS, ALTER_CONFIGS)),
}
"""Who may do one of these may do the first."""
_KEPT: Final = 100_000
"""Decisions."""
_KEPT_NAME: Final = 255
"""Characters. A decision about a longer name is not kept, because clients choose the names."""
_A_NAME: Final = "hardcode"
"""Of a resource that stands for any: so Kafka finds out who may write everywhere."""


class Authorizer:
    """A controller.MetadataListener. ``super_users`` may do everything (``User:NAME``); ``everyone``: everybody may do what nothing is said of."""

    def __init__(self, image: Image, super_users: frozenset[str], everyone: bool) -> None:
        self._image = image
        self._super_users = super_users
        self._everyone = everyone
        self._decided: dict[tuple[str, str, int, int, str], bool] = {}

    def metadata_changed(self, image: Image, delta: Delta) -> None:
        if delta.acls or delta.everything:
            self._decided.clear()

    def allowed(self, principal: str, host: str, operation: int, type: int, name: str) -> bool:
        """``host``: the client's IP address."""
        if principal in self._super_users:
            return True
        key = (principal, host, operation, type, name)
        found = self._decided.get(key)
        if found is None:
            if len(name) > _KEPT_NAME:
                return self._decide(*key)
            if len(self._decided) >= _KEPT:
                self._decided.clear()
            found = self._decided[key] = self._decide(*key)
        return found

    def _decide(self, principal: str, host: str, operation: int, type: int, name: str) -> bool:
        enough = _IMPLIED_BY.get(operation, (operation,))
        allowed, unsaid = False, True
        for acl in self._image.acls.values():
            if acl.type != type or not acl.covers(name):
                continue
            unsaid = False
            if not _concerns(acl, principal, host):
                continue
            if acl.permission == DENY:
                if acl.operation in (operation, ALL):
                    return False
            elif acl.permission == ALLOW and (acl.operation == ALL or acl.operation in enough):
                allowed = True
        return allowed or (unsaid and self._everyone)

    def allowed_somewhere(self, principal: str, host: str, operation: int, type: int) -> bool:
        """Whether there can be a resource of that type with which it may be done."""
        if self.allowed(principal, host, operation, type, _A_NAME):
            return True
        own = [
            acl
            for acl in self._image.acls.values()
            if acl.type == type and acl.operation in (operation, ALL) and _concerns(acl, principal, host)
        ]
        denied = [acl for acl in own if acl.permission == DENY]
        return any(acl.permission == ALLOW and not any(_hides(other, acl) for other in denied) for acl in own)


def _concerns(acl: Acl, principal: str, host: str) -> bool:
    return acl.principal in (principal, EVERYBODY) and acl.host in (host, EVERYTHING)


def _hides(denied: Acl, allowed: Acl) -> bool:
    """Whether nothing is left of what is allowed."""
    if denied.pattern == PREFIXED:
        return allowed.name.startswith(denied.name)
    return denied.name == EVERYTHING or (denied.name == allowed.name and allowed.pattern != PREFIXED)
