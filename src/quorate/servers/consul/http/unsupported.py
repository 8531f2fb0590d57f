"""Refuses or reports the parts of Consul's API that Quorate does not implement."""

import logging
from functools import cache
from typing import Final

from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.consul.protocol.go_json import Fields

log = logging.getLogger(__name__)

_INCOMPLETE_APIS: Final = (
    "acl/", "agent/", "catalog/gateway-services/", "config", "connect/", "coordinate/", "discovery-chain/",
    "exported-services", "health/ingress/", "internal/", "operator/", "peering",
)  # fmt: skip
"""The path prefixes below /v1/ under which Consul's community edition has more endpoints than Quorate."""
_ENTERPRISE_APIS: Final = ("operator/license", "operator/area", "operator/segment")
_PATH_SHOWN_MAX: Final = 200
SCOPE_FIELDS: Final = ("Namespace", "Partition", "PeerName", "Peer", "SamenessGroup")
"""The fields that place an object outside the one namespace of this cluster."""


def not_implemented(path: str, why: str = "") -> HttpError:
    """Return the error for an endpoint that Consul has but Quorate lacks.

    The status is 501, because Consul's clients read 404 as "no such key", "no such entry" or "no intentions".
    """
    return HttpError(501, f"Quorate does not implement {path[:_PATH_SHOWN_MAX]}{f': {why}' if why else ''}")


def no_endpoint(path: str) -> HttpError:
    """Return the error for a path that has no endpoint. The status is 404 if Consul would return 404."""
    rest = path.removeprefix("/v1/")
    error = not_implemented(path)
    missing = rest.startswith(_INCOMPLETE_APIS) and not rest.startswith(_ENTERPRISE_APIS)
    return error if missing else HttpError(404, str(error))


def check_scope_fields(fields: Fields) -> None:
    """Raise HttpError if the object names a namespace, partition or peer.

    Ignoring these fields would mix data that the client expects to be separate.
    """
    for name in SCOPE_FIELDS:
        if fields.text(name) not in ("", "default"):
            raise HttpError(400, f'Bad request: {name} is not supported, expected "default" or no value')


@cache
def warn_ignored(field: str, why: str) -> None:
    """Log that a field has no effect, once per process. Both arguments must be constants."""
    log.warning("%s has no effect: %s", field, why)
