"""Valid request bodies for Consul's and Eureka's APIs, and a mutator for JSON values."""

import random
from typing import Any

EDGE_VALUES: list[Any] = [
    None,
    True,
    0,
    -1,
    1 << 70,
    1.5,
    "",
    "x",
    "10s",
    "\x00\ud800é",
    "a/b c",
    [],
    ["x"],
    [None],
    {},
    {"a": "b"},
    {"a": {}},
    [{}],
    "127.0.0.1",
    "::1",
    "passing",
]
CHECK = {
    "CheckID": "c",
    "Name": "n",
    "Status": "passing",
    "TTL": "900s",
    "Notes": "",
    "HTTP": "",
    "Header": {},
    "Interval": "",
    "DeregisterCriticalServiceAfter": "90m",
}
SERVICE = {
    "ID": "s",
    "Name": "fuzz",
    "Tags": ["a"],
    "Port": 1,
    "Address": "",
    "Meta": {},
    "Weights": {"Passing": 1, "Warning": 1},
    "TaggedAddresses": {"lan": {"Address": "a", "Port": 1}},
    "Proxy": {},
    "Connect": {},
    "Kind": "",
    "Ports": [],
    "Locality": {},
    "AI": {},
    "EnableTagOverride": False,
    "Check": CHECK,
    "Checks": [CHECK],
}
ENTRY = {
    "Node": "n",
    "Address": "a",
    "ID": "",
    "NodeMeta": {},
    "TaggedAddresses": {},
    "Service": {"ID": "s", "Service": "fuzz", "Tags": [], "Meta": {}, "Proxy": {}},
    "Check": {"CheckID": "c", "Name": "n", "Status": "passing", "ServiceID": "s", "Definition": {}, "ServiceTags": []},
    "Checks": [],
    "SkipNodeUpdate": False,
}
QUERY = {
    "Name": "q",
    "Token": "",
    "Template": {"Type": "name_prefix_match", "Regexp": "(q)(.*)", "RemoveEmptyTags": True},
    "Service": {
        "Service": "${match(1)}fuzz",
        "Failover": {"NearestN": 0, "Datacenters": []},
        "OnlyPassing": False,
        "IgnoreCheckIDs": ["c"],
        "Near": "",
        "Tags": ["!${name.full}"],
        "NodeMeta": {},
        "ServiceMeta": {},
        "Connect": False,
    },
    "DNS": {"TTL": "10s"},
}
BODIES = {
    "query": QUERY,
    "agent/service/register": SERVICE,
    "agent/check/register": {"Name": "n", "ServiceID": "s", "TTL": "900s", "Notes": ""},
    "catalog/register": ENTRY,
    "catalog/deregister": {"Node": "n", "ServiceID": "", "CheckID": ""},
    "agent/check/update/c": {"Status": "passing", "Output": ""},
}
READS = [
    "agent/services",
    "agent/checks",
    "catalog/services",
    "catalog/nodes",
    "health/state/any",
    "catalog/node/n",
    "catalog/node/addr-127-0-0-1",
    "health/node/addr-127-0-0-1",
    "query",
]
CENTER = {"@class": "com.netflix.appinfo.AmazonInfo", "name": "Amazon", "metadata": {"instance-id": "i"}}
LEASE = {"renewalIntervalInSecs": 30, "durationInSecs": 90, "registrationTimestamp": 0}
INSTANCE = {
    "instanceId": "i",
    "hostName": "h",
    "app": "FUZZ",
    "ipAddr": "1.1.1.1",
    "sid": "na",
    "status": "UP",
    "overriddenstatus": "UNKNOWN",
    "port": {"$": 80, "@enabled": "true"},
    "securePort": {"$": 443, "@enabled": "false"},
    "countryId": 1,
    "dataCenterInfo": CENTER,
    "leaseInfo": LEASE,
    "metadata": {"a": "b", "c d": "<"},
    "homePageUrl": "http://h/",
    "vipAddress": "v",
    "lastDirtyTimestamp": "1",
    "asgName": "g",
}


def mutate_json(rng: random.Random, value: Any) -> Any:
    """Return a copy of the value in which a few parts are replaced or omitted."""
    if rng.random() < 0.1:
        return rng.choice(EDGE_VALUES)
    if isinstance(value, dict):
        return {name: mutate_json(rng, item) for name, item in value.items() if rng.random() > 0.1}
    return [mutate_json(rng, item) for item in value] if isinstance(value, list) else value
