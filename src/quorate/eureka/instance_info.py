"""Instances of the registry in Eureka's words.

An application's name is the service's in upper case. An instance that another face registered gets what Eureka clients need: its service's name as
``vipAddress``, by which Spring Cloud looks it up, and its address as ``hostName``.
"""

from collections.abc import Mapping
from typing import Any, Final

from quorate.eureka.statuses import SOURCE, UNKNOWN, status
from quorate.registry.catalog.records import OWN_NODE, Instance

RENEWAL_S: Final = 30
DURATION_S: Final = 90
LOCALHOST: Final = "127.0.0.1"

DATA_CENTER_CLASS: Final = "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo"
_OWN_DATA_CENTER: Final = {"@class": DATA_CENTER_CLASS, "name": "MyOwn"}
_EMPTY_MAP: Final = {"@class": "java.util.Collections$EmptyMap"}

ADDRESSES: Final = (
    "appGroupName",
    "homePageUrl",
    "statusPageUrl",
    "healthCheckUrl",
    "secureHealthCheckUrl",
    "vipAddress",
    "secureVipAddress",
)
"""Fields that are given back as they came."""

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


def app_name(service: str) -> str:
    return service.upper()


def eureka_id(instance: Instance) -> str:
    """Unique within the application: Consul's ids are so only within a node."""
    return instance.id if instance.node == OWN_NODE else f"{instance.node}:{instance.id}"


def dirty_timestamp(instance: Instance) -> int:
    """Milliseconds since the Unix epoch at which the instance last changed what it says of itself."""
    return int(instance.extra.get(SOURCE, {}).get("lastDirtyTimestamp", instance.modified_ms))


def address_of(instance: Instance, field: str) -> str:
    """``field``: "vipAddress" or "secureVipAddress"."""
    return str(instance.extra[SOURCE].get(field, "")) if SOURCE in instance.extra else instance.service


def instance_info(instance: Instance, address: str, action: str = "") -> dict[str, Any]:
    """All fields in Eureka's order. ``address``: for an instance that has none itself. ``action``: instead of the last one that is known."""
    own = SOURCE in instance.extra
    known: Mapping[str, Any] = instance.extra.get(SOURCE, {})
    ip = instance.address or address or LOCALHOST
    port = known.get("port", (instance.port, True))
    secure_port = known.get("securePort", (0, False))
    since = known.get("registrationTimestamp", instance.created_ms)
    result: dict[str, Any] = {} if known.get("anonymous") else {"instanceId": eureka_id(instance)}
    result["hostName"] = known.get("hostName", ip)
    result["app"] = app_name(instance.service)
    result["ipAddr"] = ip
    if "sid" in known:
        result["sid"] = known["sid"]
    result["status"] = status(instance)
    result["overriddenStatus"] = instance.override or UNKNOWN
    result["port"] = {"$": port[0], "@enabled": _boolean(port[1])}
    result["securePort"] = {"$": secure_port[0], "@enabled": _boolean(secure_port[1])}
    result["countryId"] = known.get("countryId", 1)
    result["dataCenterInfo"] = known.get("dataCenterInfo", _OWN_DATA_CENTER)
    result["leaseInfo"] = {
        "renewalIntervalInSecs": known.get("renewalIntervalInSecs", RENEWAL_S),
        "durationInSecs": known.get("durationInSecs", DURATION_S),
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
    """What is left of an instance for ``X-Eureka-Accept: compact``."""
    result = {name: fields[name] for name in _COMPACT if name in fields}
    result["lastUpdatedTimestamp"] = int(fields["lastUpdatedTimestamp"])
    return result


def _boolean(value: object) -> str:
    return "true" if value else "false"
