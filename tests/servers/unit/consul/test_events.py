"""Which agents receive a user event. The cluster is simulated."""

import pytest
from tests.support.virtual_agents import Agent, Cluster

from quorate.servers.consul.endpoints.event import KEPT_MAX

pytestmark = pytest.mark.slow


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


def test_only_the_latest_events_are_kept() -> None:
    agent = Cluster().agent("a")
    for number in range(KEPT_MAX + 2):
        agent.put(f"/v1/event/fire/{number}")
    assert received(agent) == [str(number) for number in range(2, KEPT_MAX + 2)]
