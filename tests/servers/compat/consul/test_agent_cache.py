"""``?cached`` applies to the same endpoints as in Consul, and a prepared query's result is as stale."""

from pathlib import Path

import httpx
from tests.support.consul_agents import CONSUL, QUORATE, Agents
from tests.support.limits import TIMEOUT_S
from tests.support.recordings import Recording

PATHS = (
    *("catalog/datacenters", "catalog/nodes", "catalog/services", "catalog/service/web", "catalog/connect/web"),
    *("catalog/node/n", "catalog/node-services/n", "health/service/web", "health/connect/web", "health/node/n"),
    *("health/checks/web", "health/state/any", "query/q/execute", "query/q/explain", "kv/none"),
)
CACHE_CONTROLS = (
    *("", "max-age=9000", "no-cache", "max-age=-1", "max-age=0", "must-revalidate", "MAX-AGE=0, stale-if-error=5"),
    *("stale-if-error=5", "max-age=x", "max-age=1.5", "stale-if-error=x", "max-age=30 stale-if-error=5"),
)


def outline(response: httpx.Response) -> object:
    return response.status_code, response.headers.get("X-Cache"), "Age" in response.headers


def responses(kind: str, folder: Path) -> dict[str, object]:
    found: dict[str, object] = {}
    with Agents(folder, kind) as agents:
        server = agents.server("s1")

        def register(port: int) -> None:
            service = {"Service": "web", "Port": port}
            server.put("/v1/catalog/register", {"Node": "n", "Address": "10.0.0.1", "Service": service})

        register(1)
        with httpx.Client(base_url=f"http://{server.http}/v1/", timeout=TIMEOUT_S) as client:
            client.post("query", json={"Name": "q", "Service": {"Service": "web"}}).raise_for_status()
            for path in PATHS:
                found[path] = [outline(client.get(f"{path}?cached{more}")) for more in ("", "", "&consistent")]
            for port, value in enumerate(CACHE_CONTROLS, 2):
                register(port)
                simple = client.get("query/q/execute?cached", headers={"Cache-Control": value})
                refreshed = client.get("health/service/web?cached", headers={"Cache-Control": value})
                shown = simple.json()["Nodes"][0]["Service"]["Port"] if simple.is_success else simple.text
                found[value] = outline(simple), shown, outline(refreshed)
    return found


def test_cached_reads_match_consul(recording: Recording, tmp_path: Path) -> None:
    assert responses(QUORATE, tmp_path / "ours") == recording.responses(lambda: responses(CONSUL, tmp_path / "theirs"))
