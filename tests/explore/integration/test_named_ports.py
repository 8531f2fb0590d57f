"""No server of the search gets a port that the scenario names."""

import asyncio
from pathlib import Path

import pytest
from tests.support.processes import free_row

from quorate.cluster import data_dir
from quorate.cluster.description import ClusterDescription
from quorate.explore import scenario
from quorate.explore.application.launcher import Launcher


@pytest.mark.parametrize(
    ("keys", "is_avoided"),
    [
        ("services = ['redis:NAMED']\napps.web = 'true'", True),
        ("services = ['redis']\napps.web = { command = 'true', port = NAMED }", True),
        ("services = ['redis']\napps.web = 'true'\noutside = ['*:NAMED']", True),
        ("services = ['redis']\napps.web = 'true'", False),
    ],
    ids=["service", "app", "outside", "none"],
)
def test_range_of_a_named_port_is_not_handed_out(
    keys: str, is_avoided: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    base = free_row(data_dir.PORTS_SPANNED)
    monkeypatch.setattr(data_dir, "_BASES", [base])
    monkeypatch.setattr("quorate.explore.application.launcher.SERVICES", {})  # A usual port may lie in that range.
    port = base + 85
    path = tmp_path / "explore.toml"
    path.write_text(f"actions.go = 'true'\n{keys.replace('NAMED', str(port))}\n")
    with Launcher(real_restarts=True, host_network=True) as launcher:
        asyncio.run(launcher.build(scenario.load(path), ClusterDescription(())))
    assert (port not in data_dir.reserved_ports()) == is_avoided
