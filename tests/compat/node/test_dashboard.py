"""The dashboard in a real browser: registered services, live changes and member health."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.support.browser import CHROMIUM, Page
from tests.support.registry_nodes import RegistryNode, RegistryNodes
from tests.support.up import Up

pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")

NARROW = 360
"""The width of a phone screen in pixels."""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegistryNode]:
    folder = tmp_path_factory.mktemp("page")
    nodes = RegistryNodes(folder)
    with (folder / "node1.toml").open("a") as file:
        file.write(f'[page]\nzookeeper = "{nodes.ensemble.addresses}"\nkv = "127.0.0.1:1"\n')
    with nodes:
        yield nodes.nodes[0]


def register(node: RegistryNode, number: int, **more: Any) -> None:
    service = {"ID": f"web{number}", "Name": "web", "Address": "10.0.0.1", "Port": 8000 + number, **more}
    node.request("PUT", "/v1/agent/service/register", service)


def test_services_update_live(node: RegistryNode, tmp_path: Path) -> None:
    register(node, 1, Tags=["<i>blue</i>"], Meta={"zone": "a"})
    with Page(f"http://{node.address}/", tmp_path, NARROW) as page:
        page.until("document.querySelector('#services summary')?.innerText.includes('1 of 1 passing')")
        assert page.run("document.querySelector('#services i')") is None, "registered values must be escaped"
        register(node, 2, Check={"TTL": "60s"})
        page.until("byId('changes').innerText.includes('web: 1 of 2 passing, before 1 of 1')")
        # In tab order, the filter comes first and the service second.
        for _ in range(2):
            page.press("Tab", 9)
        page.press("Enter", 13)
        page.until("document.querySelector('#services table')?.innerText.includes('10.0.0.1:8002')")
        node.request("PUT", "/v1/agent/check/pass/service:web2")
        page.until("!document.querySelector('#services table').innerText.includes('critical')")
        assert page.run("document.documentElement.scrollWidth <= innerWidth"), "wider than a phone"
        for number in (1, 2):
            node.request("PUT", f"/v1/agent/service/deregister/web{number}")
        page.until("byId('services').innerText.includes('No service is registered yet')")


def test_members_are_shown_with_their_roles(node: RegistryNode, tmp_path: Path) -> None:
    with Page(f"http://{node.address}/ui/", tmp_path) as page:
        text = page.until(
            "byId('members').innerText.includes('unreachable') && byId('members').innerText.includes('standalone') "
            "&& byId('members').innerText"
        )
    assert "Members of zookeeper" in text
    assert "Members of kv" in text


def test_every_service_shows_role_epoch_and_lag(tmp_path: Path) -> None:
    up = Up("--data-dir", str(tmp_path / "data"), "--nodes", "1", lines=7)
    rows = "[...document.querySelectorAll('#members tbody tr')]"
    try:
        with Page(f"http://{up.services()['consul'][0]}/", tmp_path / "profile", NARROW) as page:
            page.until(rf"{rows}.filter(row => /^\S+\t[a-z]+\t\d[^\t]*\t0\t/.test(row.innerText)).length == 5")
            assert page.run("byId('members').innerText").count("role\tepoch\tlag (") == 5
            assert page.run("document.documentElement.scrollWidth <= innerWidth"), "wider than a phone"
    finally:
        up.end()
