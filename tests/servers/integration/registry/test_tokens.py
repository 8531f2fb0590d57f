"""Registry members with ACLs. Each API's clients send a token in their own way."""

import http.client
import json
import subprocess
import urllib.error
import urllib.request
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import consul
import pytest
from tests.servers.integration.registry.acl import READER, ROOT, WEB, create_tokens, send_request
from tests.support.go import build_go_program
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.registry_nodes import RegistryNodes

from quorate.clients.registry.errors import RequestRejectedError
from quorate.clients.registry.sync import Client

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegistryNodes]:
    prefix = ["env", "QUORATE_HTTP_HOSTS=registry.example"]
    with RegistryNodes(tmp_path_factory.mktemp("tokens"), 2, token=ROOT, prefixes=[prefix] * 2) as running:
        create_tokens(running.http[0])
        yield running


def status_of(
    nodes: RegistryNodes, path: str, password: str = "", method: str = "GET", body: bytes | None = None
) -> int:
    """Return the status of a request with HTTP Basic authentication, as Eureka clients and browsers send it."""
    headers = {"Authorization": f"Basic {b64encode(f'any:{password}'.encode()).decode()}"} if password else {}
    request = urllib.request.Request(f"http://{nodes.http[0]}{path}", body, headers, method=method)
    try:
        with urllib.request.urlopen(request) as found:
            return int(found.status)
    except urllib.error.HTTPError as error:
        # A browser prompts for the password only if this header is present.
        challenged = error.headers["WWW-Authenticate"] == 'Basic realm="quorate"'
        return error.code if challenged == (error.code == 401) else 0


def test_client_without_a_valid_token_is_denied(nodes: RegistryNodes) -> None:
    with Client(nodes.http) as client:
        assert client.services() == {}
        with pytest.raises(RequestRejectedError, match="Permission denied: Missing service:write on web"):
            client.define("web", port=80)
    with Client(nodes.http, token="wrong") as client, pytest.raises(RequestRejectedError, match="ACL not found"):
        client.services()
    assert status_of(nodes, "/v1/status/leader") == 200


def test_token_reads_only_the_spellings_that_it_names(nodes: RegistryNodes) -> None:
    root, web = (consul.Consul(port=int(nodes.http[0].rpartition(":")[2]), token=token) for token in (ROOT, WEB))
    for name in ("web", "WEB"):
        root.agent.service.register(name, service_id=f"cased-{name.islower()}")
    for client, names in ((root, ["WEB", "web"]), (web, ["web"])):
        assert sorted(entry["ServiceName"] for entry in client.catalog.service("web")[1]) == names
    for is_lower in (True, False):
        root.agent.service.deregister(f"cased-{is_lower}")


def test_basic_auth_password_acts_as_a_token(nodes: RegistryNodes) -> None:
    paths = ("/ui/", "/eureka/apps")
    statuses = {
        password: [status_of(nodes, path, password) for path in paths] for password in ("", "wrong", WEB, READER, ROOT)
    }
    refused = [401, 401]
    assert statuses == {
        "": refused,
        "wrong": refused,
        WEB: refused,
        READER: [200, 200],
        ROOT: [200, 200],
    }
    leases = {app: status_of(nodes, f"/eureka/apps/{app}/none", WEB, "DELETE") for app in ("WEB-1", "DB")}
    assert leases == {"WEB-1": 404, "DB": 401}


def test_each_client_can_send_its_token(nodes: RegistryNodes) -> None:
    host, _, port = nodes.http[1].partition(":")
    with Client(nodes.http[0], token=WEB) as client, client.register("web", port=80, address="10.0.0.5"):
        theirs = consul.Consul(host, int(port), token=ROOT)
        assert [entry["Service"]["Port"] for entry in theirs.health.service("web")[1]] == [80]
        manager = urllib.request.HTTPPasswordMgrWithDefaultRealm()
        manager.add_password(None, f"http://{host}:{port}/", "any", READER)
        opener = urllib.request.build_opener(urllib.request.HTTPBasicAuthHandler(manager))
        with opener.open(f"http://{host}:{port}/eureka/apps/WEB") as found:
            assert b"10.0.0.5" in found.read()


def test_cluster_holds_many_tokens(tmp_path: Path) -> None:
    """Vault creates one token per lease. These need more than the 512 KiB that one record may have."""
    with RegistryNodes(tmp_path, token=ROOT) as nodes, ThreadPoolExecutor(16) as pool:

        def send(method: str, path: str, body: object = None, token: str = ROOT) -> Any:
            status, text = send_request(nodes.http[0], method, f"/v1/acl/{path}", body, token)
            assert status == 200, text
            return json.loads(text)

        before = len(send("GET", "tokens"))
        tokens = list(pool.map(lambda at: send("PUT", "token", {"Description": f"{at:500}"}), range(1100)))
        assert send("PUT", "policy", {"Name": "later"})["Name"] == "later"
        nodes.nodes[0].process.kill()
        nodes.start()
        assert len(send("GET", "tokens")) == before + len(tokens)
        for token in (tokens[0], tokens[-1]):
            assert send("GET", "token/self", token=token["SecretID"]) == token


def test_cross_site_requests_are_rejected(nodes: RegistryNodes) -> None:
    """Another site cannot reach the API by DNS rebinding or by submitting a form."""
    host, _, port = nodes.http[0].partition(":")
    connection = http.client.HTTPConnection(host, int(port))
    found = []
    for method, headers in (
        ("GET", {"Host": f"evil.example:{port}", "Accept-Language": "en"}),
        ("GET", {"Host": f"consul.default.svc:{port}"}),
        ("GET", {"Host": "registry.example", "Accept-Language": "en"}),
        ("POST", {"Origin": "http://evil.example"}),
        ("POST", {}),
    ):
        connection.request(method, "/eureka/apps/WEB", b"", {"X-Consul-Token": ROOT, **headers})
        response = connection.getresponse()
        response.read()
        found.append(response.status)
    connection.close()
    assert found == [403, 404, 404, 403, 415]


def test_script_checks_require_enable_script_checks(
    nodes: RegistryNodes, tmp_path_factory: pytest.TempPathFactory
) -> None:
    check = {"Args": ["sh", "-c", "echo from a program"], "Interval": "1s"}
    refused = send_request(nodes.http[0], "PUT", "/v1/agent/service/register", {"Name": "web", "Check": check})
    assert refused == (
        500,
        b"Scripts are disabled on this agent from remote calls; to enable, configure 'enable_script_checks' to true",
    )
    with RegistryNodes(tmp_path_factory.mktemp("scripts"), settings={"enable_script_checks": True}) as allowed:
        assert (
            send_request(allowed.http[0], "PUT", "/v1/agent/service/register", {"Name": "web", "Check": check})[0]
            == 200
        )
        node = allowed.nodes[0]
        wait_until(lambda: node.request("GET", "/v1/health/service/web?passing"), TIMEOUT_S, "the program has passed")
        found = node.request("GET", "/v1/health/service/web")
        assert found[0]["Checks"][-1]["Output"] == "from a program\n"


@pytest.mark.compat
def test_go_client_manages_tokens(nodes: RegistryNodes) -> None:
    """The program uses Consul's Go client library."""
    program = build_go_program(
        "consultokens", ["go", "install", "./consultokens"], Path(__file__).parents[1] / "consul" / "consulgo"
    )
    ended = subprocess.run(
        [program, nodes.http[0], ROOT], capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert (ended.stderr, ended.returncode) == ("", 0)
    assert ended.stdout.split() == ["policy", "token", "rights", "deleted"]
