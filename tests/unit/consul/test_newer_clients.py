"""The parameters, fields and headers that clients newer than Consul 1.8.7 use, and requests through a proxy."""

from base64 import b64encode

import pytest
from tests.support.virtual_agents import Agent, Cluster

from quorate.consul.acl.resolver import AclResolver, Authorizer, token_of
from quorate.consul.acl.rules import Rules, parse
from quorate.consul.catalog.definitions import decode_definition, parse_service
from quorate.consul.config.model import AclConfig
from quorate.consul.errors import HttpError
from quorate.consul.kv.json import NO_LEASE, known_lease_of
from quorate.consul.local.state import ServiceDefinition
from quorate.net.http.message import Request

REGISTER = "/v1/agent/service/register"
RULES = {
    "web": 'service "web" { policy = "write" } node_prefix "" { policy = "read" }',
    "nothing": "",
}


def secured() -> Cluster:
    tokens = {name: Authorizer(name, name, Rules(parse(text), False)) for name, text in RULES.items()}
    tokens["root"] = Authorizer("root", "root")
    return Cluster(access=AclResolver(tokens, Authorizer("anonymous", "", Rules([], False))))


def headers_of(agent: Agent, target: str, token: str = "") -> dict[str, str]:
    response = agent.request("GET", target, token=token).response
    assert response is not None
    assert response.status == 200, response.body
    return dict(response.headers)


@pytest.mark.parametrize(("path", "token"), [("/v1/catalog/services", ""), ("/eureka/apps", "pw"), ("/ui/", "pw")])
def test_a_password_is_a_token_only_outside_consuls_api(path: str, token: str) -> None:
    headers = {"authorization": f"Basic {b64encode(b'user:pw').decode()}"}
    assert token_of(Request("GET", path, [], headers, b"", ("10.0.0.1", 1))) == token


@pytest.mark.parametrize("session", ["a" * 36, "a" * 16 + "--" + "a" * 18])
def test_a_session_id_with_fewer_hyphens_is_unknown(session: str) -> None:
    assert known_lease_of(session) == NO_LEASE


@pytest.mark.parametrize("session", ["a" * 32, "z" * 36, "a" * 35 + "-", "a" * 30 + "-" * 6])
def test_a_malformed_session_id_is_an_error(session: str) -> None:
    with pytest.raises(HttpError, match="failed session lookup"):
        known_lease_of(session)


def test_newer_fields_are_shown_and_selectable() -> None:
    agent = Cluster().agent("a")
    agent.put(REGISTER, {"Name": "web", "ID": "unix", "SocketPath": "/run/web", "Locality": {"Zone": "z"}})
    agent.put(REGISTER, {"Name": "web", "ID": "tcp", "Port": 80})
    (found,) = agent.get('/v1/catalog/service/web?filter=ServiceSocketPath == "/run/web"')
    assert (found["ServiceID"], found["ServiceLocality"]) == ("unix", {"Zone": "z"})
    (found,) = agent.get('/v1/health/service/web?filter=Service.SocketPath == "" and Node.PeerName == ""')
    assert found["Service"]["ID"] == "tcp"


@pytest.mark.parametrize("path", ["login", "logout", "auth-method", "auth-method/k8s", "binding-rule"])
def test_auth_methods_are_not_implemented(path: str) -> None:
    agent = secured().agent("a")
    assert agent.request("POST" if path.startswith("log") else "PUT", f"/v1/acl/{path}", {}).status == 501


def test_services_from_files_use_the_registration_token_from_the_api() -> None:
    cluster = secured()
    agent = cluster.agent("a", acl=AclConfig(True))
    web = ServiceDefinition(parse_service(decode_definition(b'{"Name": "web"}')), "")
    agent.run(lambda: agent.agent.reload(agent.agent.config, ([web], [])))
    cluster.world.advance(3)
    assert agent.get("/v1/catalog/service/web", "root") == []
    agent.put("/v1/agent/token/config_file_service_registration", {"Token": "web"}, "root")
    cluster.world.until(lambda: agent.get("/v1/catalog/service/web", "root"))


def test_dns_queries_use_the_dns_token() -> None:
    cluster = secured()
    agent = cluster.agent("a", acl=AclConfig(True, default_token="web"))
    agent.put(REGISTER, {"Name": "web"})
    agent.route, api = agent.agent.forward_dns, agent.route
    assert len(agent.get("/v1/catalog/service/web")) == 1
    agent.route = api
    agent.put("/v1/agent/token/dns", {"Token": "nothing"}, "root")
    assert len(agent.get("/v1/catalog/service/web")) == 1
    agent.route = agent.agent.forward_dns
    assert agent.get("/v1/catalog/service/web") == []


@pytest.mark.parametrize(("down_policy", "status"), [("extend-cache", 200), ("deny", 500)])
def test_a_cached_read_outlasts_the_servers(down_policy: str, status: int) -> None:
    cluster, target = secured(), "/v1/health/service/web?cached"
    agent = cluster.agent("a", acl=AclConfig(True, down_policy=down_policy, token_ttl=5.0))
    agent.put(REGISTER, {"Name": "web", "Port": 80}, "web")
    assert [headers_of(agent, target, "web")["X-Cache"] for _ in range(2)] == ["MISS", "HIT"]
    agent.put(REGISTER, {"Name": "web", "Port": 81}, "web")
    assert agent.get(target, "web")[0]["Service"]["Port"] == 81
    cluster.kill()
    cluster.world.advance(20)
    assert agent.request("GET", target, token="web").status == status
    assert agent.request("GET", target, token="nothing").status == 500
    assert agent.request("GET", f"{target}&index=1", token="web").status == 500, "a watch must not spin"
    if status == 200:
        assert agent.get(target, "web")[0]["Service"]["Port"] == 81
        assert int(headers_of(agent, target, "web")["Age"]) >= 20
