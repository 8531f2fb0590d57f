"""The ACL permission that an endpoint needs.

Each endpoint must declare one, and the router checks it before the handler runs.
"""

from enum import Enum, auto
from typing import Final, NamedTuple


class Right(NamedTuple):
    """A permission that does not depend on the request's path or body."""

    kind: str
    name: str = ""
    write: bool | None = None
    """Whether write access is needed. With None, GET needs read access and all other methods need write access."""


class NoFixedRight(Enum):
    """The reasons why the router cannot check a permission. ``test_rights.py`` lists these endpoints."""

    PUBLIC = auto()
    """The router ignores the token."""
    PER_RESOURCE = auto()
    """The token must exist. The handler checks ``request.authorizer`` for each resource that it shows or changes."""


PUBLIC: Final = NoFixedRight.PUBLIC
PER_RESOURCE: Final = NoFixedRight.PER_RESOURCE
ACL: Final = Right("acl")
ACL_READ: Final = Right("acl", write=False)
ACL_WRITE: Final = Right("acl", write=True)
OPERATOR: Final = Right("operator")
