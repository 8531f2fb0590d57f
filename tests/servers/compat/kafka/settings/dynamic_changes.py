"""Dynamic changes of the settings of real nodes."""

from collections.abc import Mapping

from tests.servers.integration.kafka.raw_requests import alter_config, send_request
from tests.support.kafka import Node
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.servers.kafka.config import definitions


def alter(node: Node, type_: int, resource: str, settings: Mapping[str, object]) -> None:
    """Set dynamic settings, and wait until the node has them."""
    resource_id = {"resource_type": type_, "resource_name": resource}
    assert alter_config(node, type_, resource, settings) == 0

    def applied() -> bool:
        resources = [{**resource_id, "configuration_keys": [*settings]}]
        rows = send_request(node, "DescribeConfigs", 2, resources=resources)["results"][0]["configs"]
        dynamic = {row["name"]: row["value"] for row in rows if row["config_source"] < definitions.FILE_SOURCE}
        return all(name in dynamic and _equal(dynamic[name], value) for name, value in settings.items())

    wait_until(applied, TIMEOUT_S, "the broker has the new settings")


def _equal(text: str, value: object) -> bool:
    return text in (str(value), f"{value}.0")
