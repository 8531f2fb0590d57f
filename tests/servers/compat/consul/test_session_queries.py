"""Prepared queries that are bound to a session: the same calls to a Quorate node with a store and to real Consul."""

import http.client
import json
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from tests.support.clusters import running_cluster
from tests.support.consul_agents import Consul
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.recordings import Recording

UNKNOWN_ID = "11111111-1111-1111-1111-111111111111"
WEB = {"Service": {"Service": "web"}}


class Server:
    def __init__(self, address: str) -> None:
        self._connection = http.client.HTTPConnection(address, timeout=TIMEOUT_S)
        self.session = json.loads(self.send("PUT", "session/create")[1])["ID"]

    def close(self) -> None:
        self._connection.close()

    def send(self, method: str, path: str, body: object = None) -> tuple[int, str]:
        self._connection.request(method, f"/v1/{path}", "" if body is None else json.dumps(body))
        response = self._connection.getresponse()
        return response.status, response.read().decode()

    def script(self) -> Iterator[tuple[int, str]]:
        ids = []
        for body in (
            {"Session": self.session},
            {"Session": self.session},
            {"Session": self.session, "Name": "n"},
            {"Session": self.session, "Name": "n"},
            {"Session": self.session.upper(), "Name": "upper"},
            {"Session": self.session, "Name": "t", "Template": {"Type": "name_prefix_match"}},
            {"Session": UNKNOWN_ID},
            {"Session": UNKNOWN_ID, "Name": "n"},
            {"Session": "x"},
            {},
        ):
            response = self.send("POST", "query", {**WEB, **body})
            yield response
            ids += [json.loads(response[1])["ID"]] if response[0] == 200 else []
        yield self.send("POST", "query", {"Session": UNKNOWN_ID, "Service": {}})
        first, second = ids[:2]
        yield self.send("GET", f"query/{first}")
        yield self.send("GET", f"query/{first}/execute")
        yield self.send("GET", f"query/{first}/explain")
        # These updates detach the query from its session.
        yield self.send("PUT", f"query/{first}", WEB)
        yield self.send("PUT", f"query/{first}", {**WEB, "Name": "kept", "Session": UNKNOWN_ID})
        yield self.send("PUT", f"query/{first}", {**WEB, "Name": "kept"})
        yield self.send("DELETE", f"query/{second}")
        yield 0, str(len(json.loads(self.send("GET", "query")[1])))
        yield self.send("PUT", f"session/destroy/{self.session}")
        wait_until(
            lambda: len(json.loads(self.send("GET", "query")[1])) == 1, TIMEOUT_S, "the session's queries are deleted"
        )
        yield self.send("GET", "query")
        yield self.send("GET", f"query/{ids[2]}")
        yield self.send("GET", "query/n/execute")

    def responses(self) -> list[tuple[int, str]]:
        """Return the responses without the IDs and indexes, which differ between servers."""
        found = []
        for status, text in self.script():
            plain = text.replace(self.session, "session").replace(self.session.upper(), "SESSION")
            plain = re.sub(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "id", plain)
            found.append((status, re.sub(r'(Index":)[0-9]+', r"\1", plain).strip()))
        return found


def test_queries_are_deleted_with_their_session_as_in_consul(recording: Recording, tmp_path: Path) -> None:
    def from_consul() -> list[tuple[int, str]]:
        with Consul(tmp_path / "consul") as consul, closing(Server(consul.http)) as theirs:
            return theirs.responses()

    with running_cluster(registry=1) as cluster, closing(Server(cluster.registry.consul)) as ours:
        assert ours.responses() == recording.responses(from_consul)
