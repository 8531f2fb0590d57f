"""Parses the ``InstanceInfo`` of a Eureka registration into an instance of the registry."""

from collections.abc import Mapping
from typing import Any, Final

from quorate.common.time_units import SECOND
from quorate.servers.eureka.instance_info import ADDRESSES, DATA_CENTER_CLASS
from quorate.servers.eureka.statuses import SOURCE, STATUSES, UNKNOWN, lease_id
from quorate.servers.eureka.timings import LEASE_DURATION, RENEWAL_INTERVAL
from quorate.servers.registry.state.hosts import node_name
from quorate.servers.registry.state.records import PASSING, RECORD_MAX, SECURE_TAG, TTL, UP, Check, Instance, pack

PORT: Final = 7001
SECURE_PORT: Final = 7002

_AMAZON: Final = "Amazon"
_AMAZON_CLASS: Final = "com.netflix.appinfo.AmazonInfo"
_CLASSES: Final = (_AMAZON_CLASS, DATA_CENTER_CLASS, "com.netflix.appinfo.MyDataCenterInfo")
_DATA_CENTERS: Final = ("Netflix", _AMAZON, "MyOwn")
_LEASE_CHECK: Final = {"type": TTL}
"""Consul's clients see the lease as a TTL check. It has no ``kind``, so that the catalog does not expire it."""


class MalformedBodyError(Exception):
    """Eureka could not parse this request body."""


class InvalidInstanceError(Exception):
    """An instance lacks a required field, names another application, or is too large."""


def parse_instance(fields: object, app: str, now: int) -> Instance:
    """Return the instance that ``fields`` describes.

    Args:
        fields: The decoded ``InstanceInfo``.
        app: The application in the request's path, in upper case.
        now: The current time, in milliseconds since the Unix epoch.

    Raises:
        MalformedBodyError: A field has the wrong form.
        InvalidInstanceError: A required field is missing, or the application does not match.
    """
    if not isinstance(fields, dict):
        raise MalformedBodyError
    present = {name: value for name, value in fields.items() if value is not None}
    if "app" not in present:
        raise MalformedBodyError
    center = _data_center(present.get("dataCenterInfo"))
    known: dict[str, Any] = {}
    id = text(present, "instanceId")
    if not id:
        known["anonymous"] = True
        id = (center or {}).get("metadata", {}).get("instance-id", "") or text(present, "hostName")
    _validate(id, present, app, center)
    known["hostName"] = text(present, "hostName")
    port = known["port"] = _port(present.get("port"), PORT, True)
    secure_port = known["securePort"] = _port(present.get("securePort"), SECURE_PORT, False)
    if center is not None and "metadata" in center:
        center["metadata"].setdefault("instance-id", id)
    known["dataCenterInfo"] = center
    if text(present, "sid") not in ("", "na", "unknown"):
        known["sid"] = text(present, "sid")
    if (reported_status := _status(present, "status", UP)) != UP:
        known["status"] = reported_status
    if (country := number(present.get("countryId"), 1)) != 1:
        known["countryId"] = country
    lease = present.get("leaseInfo")
    for name, default in (
        ("renewalIntervalInSecs", RENEWAL_INTERVAL // SECOND),
        ("durationInSecs", LEASE_DURATION // SECOND),
    ):
        seconds = number(lease.get(name), default) if isinstance(lease, dict) else default
        if 0 < seconds < 1 << 31 and seconds != default:
            known[name] = seconds
    for name in (*ADDRESSES, "asgName"):
        if name in present:
            known[name] = text(present, name).upper() if name == "appGroupName" else text(present, name)
    known["lastDirtyTimestamp"] = number(present.get("lastDirtyTimestamp"), now)
    known["registrationTimestamp"] = now
    overridden = _status(present, "overriddenStatus", _status(present, "overriddenstatus", UNKNOWN))
    return Instance(
        service=app.lower(),
        id=id,
        node=node_name(text(present, "ipAddr")),
        address=text(present, "ipAddr"),
        # If both ports are enabled, Spring Cloud's clients use the secure one.
        port=secure_port[0] if secure_port[1] else port[0],
        tags=(SECURE_TAG,) if secure_port[1] else (),
        meta=_metadata(present.get("metadata")),
        checks=(Check(lease_id(id), "Eureka lease", PASSING, definition=_LEASE_CHECK),),
        override="" if overridden == UNKNOWN else overridden,
        source=SOURCE,
        extra={SOURCE: known},
    )


def check_size(instance: Instance) -> None:
    """Raise InvalidInstanceError if the instance is larger than a record of the catalog may be."""
    if (size := len(pack(instance))) > RECORD_MAX:
        raise InvalidInstanceError(f"The instance is too large: {size} bytes, expected at most {RECORD_MAX}")


def vips(fields: object) -> set[str]:
    """Return all VIP addresses that a registration claims. Raises MalformedBodyError."""
    if not isinstance(fields, dict):
        raise MalformedBodyError
    address_lists = [text(fields, name) for name in ("vipAddress", "secureVipAddress") if fields.get(name) is not None]
    return {address for addresses in address_lists for address in addresses.split(",") if address}


def _validate(id: str, present: Mapping[str, Any], app: str, center: Mapping[str, Any] | None) -> None:
    """Raise InvalidInstanceError if a required field is missing, or the application does not match."""
    named = text(present, "app").upper()
    for value, field in (
        (id, "instanceId"),
        (text(present, "hostName"), "hostname"),
        (text(present, "ipAddr"), "ip address"),
        (named, "appName"),
    ):
        if not value:
            raise InvalidInstanceError(f"Missing {field}")
    if named != app:
        raise InvalidInstanceError(f"Mismatched appName, expecting {app} but was {named}")
    if center is None:
        raise InvalidInstanceError("Missing dataCenterInfo")
    if "name" not in center:
        raise InvalidInstanceError("Missing dataCenterInfo Name")


def text(fields: Mapping[str, Any], name: str) -> str:
    """Return a field as a string, which is empty if it is missing. Raises MalformedBodyError."""
    value = fields.get(name, "")
    if isinstance(value, str) and value.isascii():
        return value
    if isinstance(value, dict | list):
        raise MalformedBodyError
    if isinstance(value, bool):
        return "true" if value else "false"
    # A lone surrogate is replaced, because it cannot be encoded.
    return str(value).encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def number(value: object, default: int) -> int:
    """Convert a number or a string to an integer. None gives ``default``, and an invalid value gives 0."""
    if value is None:
        return default
    try:
        found = int(value) if isinstance(value, str | int | float) else 0
    except ValueError, OverflowError:
        return 0
    return found if abs(found) < 1 << 63 else 0


def _status(fields: Mapping[str, Any], name: str, default: str) -> str:
    found = text(fields, name).upper()
    return default if name not in fields else found if found in STATUSES else UNKNOWN


def _port(value: object, default: int, enabled: bool) -> tuple[int, bool]:
    if not isinstance(value, dict):
        return number(value, default) & 0xFFFF, enabled
    return number(value.get("$"), default) & 0xFFFF, str(value.get("@enabled", enabled)).lower() == "true"


def _data_center(value: object) -> dict[str, Any] | None:
    """Parse ``dataCenterInfo``. Raises MalformedBodyError."""
    if value is None:
        return None
    if not isinstance(value, dict) or value.get("@class") not in _CLASSES:
        raise MalformedBodyError
    name = value.get("name")
    if name is None:
        return {}
    if name not in _DATA_CENTERS:
        raise MalformedBodyError
    if name != _AMAZON:
        return {"@class": DATA_CENTER_CLASS, "name": name}
    return {"@class": _AMAZON_CLASS, "name": name, "metadata": _metadata(value.get("metadata"))}


def _metadata(value: object) -> dict[str, str]:
    """Parse a metadata map. Raises MalformedBodyError."""
    if value is None or value == "":
        return {}
    if not isinstance(value, dict):
        raise MalformedBodyError
    return {str(name): text(value, name) for name in value if name[:1] != "@" and value[name] is not None}
