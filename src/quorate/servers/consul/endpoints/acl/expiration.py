"""The expiration time of a token. Source: the behavior of Consul 1.8.7."""

from datetime import UTC, datetime, timedelta
from math import inf
from typing import Final

from quorate.common.go_duration import format_duration
from quorate.common.time_units import MILLISECOND
from quorate.servers.consul.acl.resolver import ZERO_TIME
from quorate.servers.consul.catalog.json import JsonObject
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.consul.protocol.go_json import Fields
from quorate.servers.consul.timings import TOKEN_TTL_MAX, TOKEN_TTL_MIN

_EPOCH: Final = datetime.fromtimestamp(0, UTC)


def format_time(wall_ms: int) -> str:
    """Return a time in the format of RFC 3339."""
    return (_EPOCH + timedelta(milliseconds=wall_ms)).isoformat().replace("+00:00", "Z")


def expires_ms(token: JsonObject) -> float:
    """Return the wall-clock time at which a token expires, or infinity. Raises ValueError or TypeError."""
    text = token.get("ExpirationTime") or ZERO_TIME
    return inf if text == ZERO_TIME else (datetime.fromisoformat(text) - _EPOCH) // timedelta(milliseconds=1)


def requested_ms(fields: Fields) -> float:
    """Like ``expires_ms``, for the ``ExpirationTime`` of a request. Raises HttpError."""
    try:
        return expires_ms({"ExpirationTime": fields.text("ExpirationTime")})
    except ValueError, TypeError:
        raise fields.type_error("ExpirationTime", "time.Time") from None


def parse_expiration(fields: Fields, now_ms: int) -> JsonObject:
    """Return a dict with a new token's ``ExpirationTime``, or an empty dict if it never expires. Raises HttpError."""
    ttl, time_ms = fields.duration("ExpirationTTL"), requested_ms(fields)
    if ttl < 0:
        raise HttpError(500, f"Token Expiration TTL '{format_duration(ttl)}' should be > 0")
    if ttl and time_ms != inf:
        raise HttpError(500, "Token Expiration TTL and Expiration Time cannot both be set")
    if not ttl and time_ms == inf:
        return {}
    left_ms = ttl // 1_000_000 if ttl else int(time_ms) - now_ms
    if left_ms < 0:
        raise HttpError(500, "ExpirationTime cannot be before CreateTime")
    if not TOKEN_TTL_MIN // MILLISECOND <= left_ms <= TOKEN_TTL_MAX // MILLISECOND:
        limit, was = (
            "less than 1m0s" if left_ms < TOKEN_TTL_MIN // MILLISECOND else "more than 24h0m0s",
            format_duration(left_ms * 10**6),
        )
        raise HttpError(500, f"ExpirationTime cannot be {limit} in the future (was {was})")
    return {"ExpirationTime": format_time(now_ms + left_ms)}
