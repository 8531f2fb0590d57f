"""Helpers of the registry's chaos tests."""

from tests.support.registry_nodes import RegistryNode

TTL = 3


def passing(node: RegistryNode, timeout: float = 30) -> set[str]:
    """Return the IDs of the passing instances from a consistent read."""
    return {
        entry["Service"]["ID"]
        for entry in node.request("GET", "/v1/health/service/web?passing&consistent", timeout=timeout)
    }
