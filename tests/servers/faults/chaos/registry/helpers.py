"""Helpers of the registry's chaos tests."""

import json
import urllib.request

from tests.support.registry_nodes import RegistryNode

TTL = 3


def register_lease(node: RegistryNode, id_: str, timeout: float = 30) -> None:
    """Register an instance through Eureka's API, whose heartbeats may go to any server. Raises OSError."""
    center = {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"}
    instance = {"instanceId": id_, "app": "WEB", "hostName": "host", "ipAddr": "10.0.0.5", "status": "UP"}
    body = json.dumps({"instance": {**instance, "dataCenterInfo": center, "leaseInfo": {"durationInSecs": TTL}}})
    url, headers = f"http://{node.address}/eureka/apps/WEB", {"Content-Type": "application/json"}
    urllib.request.urlopen(urllib.request.Request(url, body.encode(), headers), timeout=timeout).close()


def passing(node: RegistryNode, timeout: float = 30) -> set[str]:
    """Return the IDs of the passing instances from a consistent read."""
    return {
        entry["Service"]["ID"]
        for entry in node.request("GET", "/v1/health/service/web?passing&consistent", timeout=timeout)
    }
