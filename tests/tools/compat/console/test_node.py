"""The console on a registry node's port, in a real browser: registered services, live changes and member health."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.support.browser import CHROMIUM, Page
from tests.support.console import PAGES, get, shown
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.registry_nodes import RegistryNode, RegistryNodes

pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")

NARROW = 360
"""The width of a phone screen in pixels."""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegistryNode]:
    with RegistryNodes(tmp_path_factory.mktemp("page")) as nodes:
        yield nodes.nodes[0]


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    with Page("about:blank", tmp_path_factory.mktemp("profile"), NARROW) as page:
        yield page


def register(node: RegistryNode, number: int, **more: Any) -> None:
    service = {"ID": f"web{number}", "Name": "web", "Address": "10.0.0.1", "Port": 8000 + number, **more}
    node.request("PUT", "/v1/agent/service/register", service)


def test_services_update_live(node: RegistryNode, page: Page) -> None:
    register(node, 1, Tags=["<i>blue</i>"], Meta={"zone": "a"})
    page.open(f"http://{node.address}/")
    page.follow("#tile-consul")
    page.until("byId('services').innerText.includes('1 of 1 passing')")
    assert page.run("document.querySelector('#services i')") is None, "registered values must be escaped"
    page.run("document.querySelector('[type=search]').focus()")
    register(node, 2, Check={"TTL": "1h"})
    page.until("byId('services').innerText.includes('1 of 2 passing')")
    # The refresh keeps the focus. In tab order, the service follows the filter.
    page.press("Tab", 9)
    assert page.run("document.activeElement.innerText") == "web"
    page.follow(":focus")
    page.until("byId('view').innerText.includes('10.0.0.1:8002') && byId('view').innerText.includes('critical')")
    node.request("PUT", "/v1/agent/check/pass/service:web2")
    page.until("!byId('view').innerText.includes('critical')")
    assert page.run("document.documentElement.scrollWidth <= innerWidth"), "wider than a phone"
    for number in (1, 2):
        node.request("PUT", f"/v1/agent/service/deregister/web{number}")
    page.follow(".crumbs a")
    page.until("byId('services').innerText.includes('No service is registered yet')")
    assert not page.errors


@pytest.mark.parametrize("path", ["zookeeper", "kv/keys", "consul/keys", "kafka/topics", "faults"])
def test_a_node_shows_only_its_registry(node: RegistryNode, page: Page, path: str) -> None:
    """The node checks only the permissions for services and nodes."""
    page.open(f"http://{node.address}/ui/{path}")
    assert "Not found" in page.run("byId('view').innerText")


@pytest.mark.parametrize("path", ["consul/create", "kv/create", "zookeeper/create"])
def test_a_node_changes_nothing(node: RegistryNode, path: str) -> None:
    assert get(f"http://{node.address}/ui/{path}", body=b"once=1&name=/a&value=&value_format=text").status == 404


def test_a_node_without_a_leader_does_not_show_an_old_catalog_as_current(tmp_path: Path) -> None:
    with RegistryNodes(tmp_path, 2) as nodes:
        base = f"http://{nodes.http[0]}"
        register(nodes.nodes[0], 1)
        assert "1 of 1 passing" in shown(base + PAGES["services"])
        nodes.nodes[1].process.kill()
        wait_until(lambda: get(base + PAGES["services"]).status == 502, TIMEOUT_S, "the node reports the outage")
        for name in ("services", "service", "checks"):
            assert "this node has no leader" in shown(base + PAGES[name], 502)
        wait_until(lambda: ">unavailable<" in shown(f"{base}/ui/"), TIMEOUT_S, "the overview reports the outage")
