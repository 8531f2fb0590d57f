"""Converts the registry's instances to Eureka's ``InstanceInfo``.

An application's name is the service name in upper case. An instance from another API gets the fields that Eureka
clients need: its service name as ``vipAddress``, by which Spring Cloud looks it up, and its address as ``hostName``.
"""

from collections.abc import Mapping
from typing import Any, Final

from quorate.common.time_units import SECOND
from quorate.servers.eureka.statuses import SOURCE, UNKNOWN, status
from quorate.servers.eureka.timings import LEASE_DURATION, RENEWAL_INTERVAL
from quorate.servers.eureka.xml_codec import CLASS, ENABLED, TEXT
from quorate.servers.registry.state.records import Instance

LOCALHOST: Final = "127.0.0.1"

DATA_CENTER_CLASS: Final = "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo"
_OWN_DATA_CENTER: Final = {CLASS: DATA_CENTER_CLASS, "name": "MyOwn"}
_EMPTY_MAP: Final = {CLASS: "java.util.Collections$EmptyMap"}

ADDRESSES: Final = (
    "appGroupName",
    "homePageUrl",
    "statusPageUrl",
    "healthCheckUrl",
    "secureHealthCheckUrl",
    "vipAddress",
    "secureVipAddress",
)
"""The fields that are stored and returned unchanged."""

ADDED: Final = "ADDED"
MODIFIED: Final = "MODIFIED"
DELETED: Final = "DELETED"

_COMPACT: Final = (
    "instanceId",
    "app",
    "ipAddr",
    "vipAddress",
    "secureVipAddress",
    "dataCenterInfo",
    "hostName",
    "status",
    "lastUpdatedTimestamp",
    "actionType",
    "asgName",
    "port",
    "securePort",
)

InstanceId = tuple[str, str]
"""An application's name in upper case, and the ID of one of its instances."""


def app_name(service: str) -> str:
    """Return the application name of a service."""
    return service.upper()


def instance_id(instance: Instance) -> InstanceId:
    """Return the key by which Eureka's clients know the instance."""
    return app_name(instance.service), instance.unique_id


def renewal_interval(instance: Instance) -> int:
    """Return the seconds between the instance's heartbeats."""
    return int(instance.extra.get(SOURCE, {}).get("renewalIntervalInSecs", RENEWAL_INTERVAL // SECOND))


def lease_duration(instance: Instance) -> int:
    """Return the seconds for which a heartbeat keeps the instance listed."""
    return int(instance.extra.get(SOURCE, {}).get("durationInSecs", LEASE_DURATION // SECOND))


def dirty_timestamp(instance: Instance) -> int:
    """Return the time at which the instance last changed its own data, in milliseconds since the Unix epoch."""
    return int(instance.extra.get(SOURCE, {}).get("lastDirtyTimestamp", instance.modified_ms))


def address_of(instance: Instance, field: str) -> str:
    """Return the instance's "vipAddress" or "secureVipAddress", as ``field`` selects."""
    return str(instance.extra[SOURCE].get(field, "")) if SOURCE in instance.extra else instance.service


def instance_info(instance: Instance, address: str, action: str = "") -> dict[str, Any]:
    """Return all fields in Eureka's order.

    ``address`` is used if the instance has none. ``action``, if given, replaces the stored action type.
    """
    own = SOURCE in instance.extra
    known: Mapping[str, Any] = instance.extra.get(SOURCE, {})
    ip = instance.address or address or LOCALHOST
    port = known.get("port", (instance.port, not instance.secure))
    secure_port = known.get("securePort", (instance.port, True) if instance.secure else (0, False))
    since = known.get("registrationTimestamp", instance.created_ms)
    result: dict[str, Any] = {} if known.get("anonymous") else {"instanceId": instance.unique_id}
    result["hostName"] = known.get("hostName", ip)
    result["app"] = app_name(instance.service)
    result["ipAddr"] = ip
    if "sid" in known:
        result["sid"] = known["sid"]
    result["status"] = status(instance)
    result["overriddenStatus"] = instance.override or UNKNOWN
    result["port"] = {TEXT: port[0], ENABLED: _boolean(port[1])}
    result["securePort"] = {TEXT: secure_port[0], ENABLED: _boolean(secure_port[1])}
    result["countryId"] = known.get("countryId", 1)
    center = known.get("dataCenterInfo", _OWN_DATA_CENTER)
    # Turn the class key into a ``MarkupKey``, because the record has it as a plain string.
    result["dataCenterInfo"] = {CLASS if key == CLASS else key: value for key, value in center.items()}
    result["leaseInfo"] = {
        "renewalIntervalInSecs": renewal_interval(instance),
        "durationInSecs": lease_duration(instance),
        "registrationTimestamp": since,
        "lastRenewalTimestamp": max(since, instance.modified_ms),
        "evictionTimestamp": 0,
        "serviceUpTimestamp": known.get("serviceUpTimestamp", 0 if own else instance.created_ms),
    }
    result["metadata"] = dict(instance.meta) or _EMPTY_MAP
    for name in ADDRESSES:
        if name in known:
            result[name] = known[name]
    if not own:
        result["vipAddress"] = result["secureVipAddress"] = instance.service
    result["isCoordinatingDiscoveryServer"] = "false"
    result["lastUpdatedTimestamp"] = str(instance.modified_ms)
    result["lastDirtyTimestamp"] = str(dirty_timestamp(instance))
    result["actionType"] = action or known.get("actionType", ADDED)
    if "asgName" in known:
        result["asgName"] = known["asgName"]
    return result


def compact(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields that remain for ``X-Eureka-Accept: compact``."""
    result = {name: fields[name] for name in _COMPACT if name in fields}
    result["lastUpdatedTimestamp"] = int(fields["lastUpdatedTimestamp"])
    return result


def _boolean(value: object) -> str:
    return "true" if value else "false"
