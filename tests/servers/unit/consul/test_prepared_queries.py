"""The prepared queries that Consul 1.8.7 refuses. The clusters are simulated."""

import pytest
from tests.support.virtual_consul import MEMBERS
from tests.support.virtual_servers import VirtualServers

pytestmark = pytest.mark.slow

QUERY = {"Name": "template", "Service": {"Service": "web"}}
CATCH_ALL = {**QUERY, "Name": "", "Template": {"Type": "name_prefix_match"}}


def refusal(servers: VirtualServers, query: object) -> str:
    response = servers.request(1, "POST", "/v1/query", query).response
    assert response is not None
    return response.body.decode() if response.status == 500 else ""


def test_only_one_template_has_no_name() -> None:
    with VirtualServers() as servers:
        sent = [servers.send(sid, "POST", "/v1/query", CATCH_ALL) for sid in MEMBERS]
        servers.until(lambda: all(one.status for one in sent), "all end")
        (id_,) = (one.json["ID"] for one in sent if one.status == 200)
        servers.put(f"query/{id_}", CATCH_ALL)
        assert refusal(servers, CATCH_ALL) == "a query template with an empty name already exists"
        assert not refusal(servers, QUERY)
        assert servers.request(1, "DELETE", f"/v1/query/{id_}").status == 200
        assert not refusal(servers, CATCH_ALL)


def test_a_query_takes_neither_an_id_as_its_name_nor_a_redacted_token() -> None:
    with VirtualServers() as servers:
        id_ = servers.request(1, "POST", "/v1/query", QUERY).json["ID"]
        assert refusal(servers, {**QUERY, "Name": id_}) == f"name '{id_}' aliases an existing query ID"
        assert "Bad Token '<hidden>'" in refusal(servers, {**QUERY, "Name": "other", "Token": "<hidden>"})


def test_concurrent_queries_without_a_name_share_one_size_limit() -> None:
    with VirtualServers() as servers:
        session = servers.session(1, Node="node-1")
        unnamed = {"Session": session, "Service": {"Service": "web", "Tags": ["t" * 100_000]}}
        sent = [servers.send(sid, "POST", "/v1/query", unnamed) for sid in MEMBERS * 2]
        servers.until(lambda: all(one.status for one in sent), "all end")
        first, second = (one.json["ID"] for one in sent if one.status == 200)
        assert "expected at most 262144" in refusal(servers, unnamed)
        assert not refusal(servers, {**unnamed, "Name": "named"})
        servers.put(f"query/{first}", unnamed)
        assert servers.request(1, "DELETE", f"/v1/query/{second}").status == 200
        assert not refusal(servers, unnamed)
