"""Which agents receive a user event. The cluster is simulated."""

from tests.support.virtual_agents import Agent, Cluster

from quorate.consul.agent.events import EVENTS
from quorate.registry.catalog.records import Node


def received(agent: Agent) -> list[str]:
    return [event["Name"] for event in agent.get("/v1/event/list")]


def test_an_event_reaches_the_agents_that_match_when_it_is_fired() -> None:
    cluster = Cluster()
    web, db = cluster.agent("web-1"), cluster.agent("db-1")
    web.put("/v1/agent/service/register", {"Name": "http", "Tags": ["blue"]})
    for target in ("all", "node?node=^db", "service?service=ht.p", "tag?service=http&tag=blue", "no?service=.&tag=red"):
        db.put(f"/v1/event/fire/{target}")
    # An event that left the list or joined it later would make ``consul watch`` run its handler again.
    web.put("/v1/agent/service/deregister/http")
    db.put("/v1/agent/service/register", {"Name": "http"})
    assert (received(web), received(db)) == (["all", "service", "tag"], ["all", "node"])
    late = cluster.agent("db-2")
    web.put("/v1/event/fire/new?node=db")
    assert received(late) == ["new"]
    for filters in ("node=(", "service=(", "service=a&tag=(", "tag=blue"):
        assert web.request("PUT", f"/v1/event/fire/bad?{filters}").status == 500


def test_an_event_without_recipients_is_reported() -> None:
    cluster = Cluster()
    server, record = cluster.servers[0], Node(EVENTS, extra={"events": [{"Name": "deploy"}]})
    server.run(lambda: server.registry.change_node(EVENTS, lambda before: record, lambda error: None))
    cluster.world.advance(1)
    response = server.request("GET", "/v1/event/list").response
    assert response is not None
    assert response.status == 500
    assert b"nodes/_consul_events has an event without 'recipients'" in response.body
    assert server.registry.catalog.nodes()[EVENTS].extra == record.extra
