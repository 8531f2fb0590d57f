"""Runs the most common calls of unmodified python-consul against the given member. test_services.py starts it."""

import sys
import threading

import consul


def main(address: str) -> None:
    host, _, port = address.partition(":")
    client = consul.Consul(host, int(port))
    service, health = client.agent.service, client.health
    assert service.register("pc", "pc1", "10.0.0.9", 81, ["a"], consul.Check.ttl("10s"))
    assert health.service("pc", passing=True)[1] == []
    assert client.agent.check.ttl_pass("service:pc1", "fine")
    index, found = health.service("pc", passing=True)
    assert [(entry["Service"]["Address"], entry["Service"]["Port"]) for entry in found] == [("10.0.0.9", 81)]
    indexes: list[int] = []

    def wait() -> None:
        indexes.append(consul.Consul(host, int(port)).health.service("pc", index=index, wait="60s")[0])

    waiting = threading.Thread(target=wait)
    waiting.start()
    assert service.maintenance("pc1", "true", "why")
    waiting.join()
    assert int(indexes[0]) > int(index)
    assert client.catalog.service("pc")[1][0]["ServiceTags"] == ["a"]
    assert "pc" in client.catalog.services()[1]
    assert client.agent.services()["pc1"]["Service"] == "pc"
    assert client.catalog.register("ext", "10.0.0.3", {"Service": "db", "Port": 5432})
    assert client.catalog.deregister("ext")
    assert service.deregister("pc1")
    assert health.service("pc")[1] == []
    assert client.status.leader()


main(sys.argv[1])
