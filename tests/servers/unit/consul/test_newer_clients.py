"""The parameters, fields and headers that clients newer than Consul 1.8.7 use, and requests through a proxy."""

from base64 import b64encode
from typing import Any

import pytest
from tests.support.virtual_agents import Agent, Cluster, Host

from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.acl.resolver import AclResolver, token_of
from quorate.servers.consul.agent.state import ServiceDefinition
from quorate.servers.consul.catalog.definitions import decode_definition, parse_service
from quorate.servers.consul.config.model import AclConfig
from quorate.servers.consul.endpoints.acl.token_store import TOKENS
from quorate.servers.consul.kv.json import NO_LEASE, known_lease_of
from quorate.servers.consul.protocol.errors import HttpError

pytestmark = pytest.mark.slow

REGISTER = "/v1/agent/service/register"
RULES = {
    "web": 'service "web" { policy = "write" } node_prefix "" { policy = "read" }',
    "nothing": "",
}


def secured() -> Cluster:
    return Cluster(access=AclResolver(True, "root")).add_tokens(RULES)


def headers_of(agent: Agent, target: str, token: str = "") -> dict[str, str]:
    response = agent.request("GET", target, token=token).response
    assert response is not None
    assert response.status == 200, response.body
    return dict(response.headers)


def create(host: Host, kind: str, **fields: object) -> Any:
    created = host.request("PUT", f"/v1/acl/{kind}", fields, "root")
    assert created.response is not None
    assert created.status == 200, created.response.body
    return created.json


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
    web = ServiceDefinition(parse_service(decode_definition(b'{"Name": "web"}')), "", "web.hcl:1")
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
    assert agent.get(target, "web")[0]["Service"]["Port"] == 80, "the cache lags behind the client's own write"
    cluster.world.advance(0.1)
    assert agent.get(target, "web")[0]["Service"]["Port"] == 81
    cluster.kill()
    cluster.world.advance(20)
    assert agent.request("GET", target, token="web").status == status
    assert agent.request("GET", target, token="nothing").status == 500
    assert agent.request("GET", f"{target}&index=1", token="web").status == 500, "a watch must not spin"
    if status == 200:
        assert agent.get(target, "web")[0]["Service"]["Port"] == 81
        assert int(headers_of(agent, target, "web")["Age"]) >= 20


def test_without_servers_cache_control_limits_the_age_of_a_prepared_querys_result() -> None:
    cluster = Cluster()
    agent = cluster.agent("a")
    assert agent.request("POST", "/v1/query", {"Name": "q", "Service": {"Service": "web"}}).status == 200

    def status(cache_control: str) -> int:
        def route(request: Request) -> Response | Pending:
            request.headers["cache-control"] = cache_control
            return agent.agent.route(request)

        agent.route = route
        return agent.request("GET", "/v1/query/q/execute?cached").status

    assert status("") == 200
    cluster.kill()
    cluster.world.advance(20)
    assert [status(one) for one in ("", "max-age=900", "max-age=10, stale-if-error=900")] == [200] * 3
    assert [status(one) for one in ("must-revalidate", "max-age=10", "max-age=10, stale-if-error=15")] == [500] * 3


def test_a_header_shows_that_acls_have_hidden_entries() -> None:
    agent = secured().agent("a")
    agent.put(REGISTER, {"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}}, "root")
    agent.put("/v1/kv/key", 1, "root")
    agent.put("/v1/session/create", {}, "root")
    agent.put("/v1/event/fire/deploy", None, "root")
    query = agent.request("POST", "/v1/query", {"Name": "q", "Service": {"Service": "web"}}, "root").json["ID"]

    def is_marked(path: str, token: str) -> bool:
        return headers_of(agent, f"/v1/{path}", token).get("X-Consul-Results-Filtered-By-ACLs") == "true"

    services = ("health/service/web", "agent/services", "agent/checks", "agent/members", f"query/{query}/execute")
    for path in (*services, "catalog/services", "kv/?keys", "session/list", "event/list"):
        marked = [token for token in ("", "nothing", "web", "root") if is_marked(path, token)]
        assert marked == (["nothing"] if path in services else ["nothing", "web"]), path
    assert not is_marked("health/service/web?filter=Service.Port == 0", "nothing")


# ---- tokens


@pytest.mark.parametrize("down_policy", ["extend-cache", "allow"])
def test_an_agent_rejects_an_expired_token_without_a_server(down_policy: str) -> None:
    cluster = secured()
    agent = cluster.agent("a", acl=AclConfig(True, down_policy=down_policy, token_ttl=3600.0))
    secret = create(agent, "token", ServiceIdentities=[{"ServiceName": "web"}], ExpirationTTL="1m")["SecretID"]
    expires, targets = cluster.world.now + 60, ("/v1/agent/services", "/v1/catalog/services?cached")
    assert [agent.request("GET", target, token=secret).status for target in targets] == [200, 200]
    cluster.kill()
    cluster.world.advance(expires - cluster.world.now - 1)
    assert [agent.request("GET", target, token=secret).status for target in targets] == [200, 200]
    cluster.world.advance(expires - cluster.world.now)
    assert [agent.request("GET", target, token=secret).status for target in targets] == [403, 403]


def test_a_token_expires_without_a_leader_and_the_next_leader_deletes_it() -> None:
    cluster = secured()
    world, (survivor, *others) = cluster.world, cluster.servers
    token = create(survivor, "token", Policies=[{"Name": "global-management"}], ExpirationTTL=60 * 10**9)
    expires, secret = world.now + 60, token["SecretID"]
    survivor.put("/v1/kv/key", 1, secret)
    index = survivor.get("/v1/kv/key", secret)[0]["ModifyIndex"]
    for server in others:
        server.kill()
    blocked = survivor.send("GET", f"/v1/kv/key?stale&index={index}&wait=61s", token=secret)
    world.advance(expires - world.now)
    assert survivor.request("GET", "/v1/kv/key?stale", token=secret).status == 403
    assert token["AccessorID"] not in [one["AccessorID"] for one in survivor.get("/v1/acl/tokens?stale", "root")]
    world.until(lambda: blocked.response)
    assert blocked.status == 403
    assert token["AccessorID"] in survivor.registry.catalog.documents(TOKENS)
    survivor.kill()
    cluster.start()
    world.until(
        lambda: all(token["AccessorID"] not in one.registry.catalog.documents(TOKENS) for one in cluster.servers)
    )


def test_the_read_only_policy_allows_all_reads_and_cannot_be_changed() -> None:
    server = secured().servers[0]
    policy = server.get("/v1/acl/policy/name/builtin/global-read-only", "root")
    secret = create(server, "token", Policies=[{"Name": policy["Name"]}])["SecretID"]
    server.put("/v1/kv/key", 1, "root")
    assert [server.request(method, "/v1/kv/key", token=secret).status for method in ("GET", "PUT")] == [200, 403]
    assert {one["SecretID"] for one in server.get("/v1/acl/tokens", secret)} == {"<hidden>"}
    assert secret in [one["SecretID"] for one in server.get("/v1/acl/tokens", "root")]
    for method in ("PUT", "DELETE"):
        assert server.request(method, f"/v1/acl/policy/{policy['ID']}", {"Name": "other"}, "root").status == 500


def test_templated_policies_give_permissions_and_are_listed_by_service() -> None:
    agent = secured().agent("a")
    web, db = ({"TemplateName": "builtin/service", "TemplateVariables": {"Name": name}} for name in ("web", "db"))
    create(agent, "role", Name="nomad", TemplatedPolicies=[{"TemplateName": "builtin/nomad-server"}])
    token = create(agent, "token", TemplatedPolicies=[web, {**db, "Datacenters": ["dc2"]}])
    nomad = create(agent, "token", Roles=[{"Name": "nomad"}])["SecretID"]
    statuses = [agent.request("PUT", REGISTER, {"Name": name}, token["SecretID"]).status for name in ("web", "db")]
    assert statuses == [200, 403]
    assert agent.get("/v1/acl/tokens?servicename=web", nomad) == [token]
    for invalid in ({"TemplateName": "builtin/service"}, {"TemplateName": "other"}):
        assert agent.request("PUT", "/v1/acl/token", {"TemplatedPolicies": [invalid]}, "root").status == 500


def test_an_expanded_token_has_its_roles_and_all_their_policies() -> None:
    server = secured().servers[0]
    policies = [create(server, "policy", Name=name, Rules='operator = "read"') for name in ("own", "of-role")]
    role = create(server, "role", Name="role", Policies=[{"Name": "of-role"}, {"Name": "own"}])
    token = create(server, "token", Policies=[{"Name": "own"}], Roles=[{"Name": "role"}])
    found = server.get(f"/v1/acl/token/{token['AccessorID']}?expanded=true", "root")
    assert (found["ExpandedPolicies"], found["ExpandedRoles"]) == (policies, [role])
    assert (found["SecretID"], found["AgentACLDefaultPolicy"]) == (token["SecretID"], "deny")
