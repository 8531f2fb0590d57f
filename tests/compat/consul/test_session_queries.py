"""Prepared queries that end with a session: the same calls to our node, which has a store beside the registry, and to real Consul."""

import http.client
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.consul import Consul, why_no_consul
from tests.support.processes import wait_until
from tests.support.registry_nodes import node_with_store

NOBODY = "11111111-1111-1111-1111-111111111111"
WEB = {"Service": {"Service": "web"}}
PATIENCE = 60


class Server:
    def __init__(self, address: str) -> None:
        self._connection = http.client.HTTPConnection(address, timeout=30)
        self.session = json.loads(self.ask("PUT", "session/create")[1])["ID"]

    def close(self) -> None:
        self._connection.close()

    def ask(self, method: str, path: str, body: object = None) -> tuple[int, str]:
        self._connection.request(method, f"/v1/{path}", "" if body is None else json.dumps(body))
        answer = self._connection.getresponse()
        return answer.status, answer.read().decode()

    def script(self) -> Iterator[tuple[int, str]]:
        ids = []
        for body in (
            {"Session": self.session},
            {"Session": self.session},
            {"Session": self.session, "Name": "n"},
            {"Session": self.session, "Name": "n"},
            {"Session": self.session.upper(), "Name": "upper"},
            {"Session": self.session, "Name": "t", "Template": {"Type": "name_prefix_match"}},
            {"Session": NOBODY},
            {"Session": NOBODY, "Name": "n"},
            {"Session": "x"},
            {},
        ):
            answer = self.ask("POST", "query", {**WEB, **body})
            yield answer
            ids += [json.loads(answer[1])["ID"]] if answer[0] == 200 else []
        yield self.ask("POST", "query", {"Session": NOBODY, "Service": {}})
        first, second = ids[:2]
        yield self.ask("GET", f"query/{first}")
        yield self.ask("GET", f"query/{first}/execute")
        yield self.ask("GET", f"query/{first}/explain")
        # from now on it stays
        yield self.ask("PUT", f"query/{first}", WEB)
        yield self.ask("PUT", f"query/{first}", {**WEB, "Name": "kept", "Session": NOBODY})
        yield self.ask("PUT", f"query/{first}", {**WEB, "Name": "kept"})
        yield self.ask("DELETE", f"query/{second}")
        yield 0, str(len(json.loads(self.ask("GET", "query")[1])))
        yield self.ask("PUT", f"session/destroy/{self.session}")
        wait_until(lambda: len(json.loads(self.ask("GET", "query")[1])) == 1, PATIENCE, "the queries end")
        yield self.ask("GET", "query")
        yield self.ask("GET", f"query/{ids[2]}")
        yield self.ask("GET", "query/n/execute")

    def answers(self) -> list[tuple[int, str]]:
        """Without what two servers cannot have in common."""
        found = []
        for status, text in self.script():
            plain = text.replace(self.session, "session").replace(self.session.upper(), "SESSION")
            plain = re.sub(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "id", plain)
            found.append((status, re.sub(r'(Index":)[0-9]+', r"\1", plain).strip()))
        return found


@pytest.mark.skipif(bool(why_no_consul()), reason=why_no_consul())
def test_queries_end_with_their_session_as_in_consul(tmp_path: Path) -> None:
    answers = []
    with node_with_store(tmp_path) as ours, Consul(tmp_path / "consul") as theirs:
        for address in (ours, theirs.http):
            server = Server(address)
            answers.append(server.answers())
            server.close()
    assert answers[0] == answers[1]
