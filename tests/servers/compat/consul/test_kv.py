"""The same request scripts go to a Quorate cluster and to real Consul, and the responses must match.

Values that must differ are normalized: an index becomes its rank among all indexes that the script saw, and a session
ID becomes its creation order. The comparison covers bodies and the headers that clients act on. Random scripts come
from a seed that the test prints.
"""

import base64
import contextlib
import http.client
import json
import random
import re
import sys
import time
import urllib.parse
from collections.abc import Iterator, Sequence
from typing import Any

import pytest
from tests.support import soaking
from tests.support.clusters import http_addresses, running_cluster, steady_registry_spec
from tests.support.consul import SESSION_TTL_MIN
from tests.support.consul_agents import Consul
from tests.support.recordings import Original, Recording

Request = tuple[str, str, str]
"""The method, path and body.

``{session:0}`` stands for the first session created, and ``{index:k}`` for the last seen ModifyIndex of key k.
"""
INDEXES = ("CreateIndex", "ModifyIndex")
HEADERS = (
    "Allow",
    "Location",
    "Content-Security-Policy",
    "X-Content-Type-Options",
    "X-Consul-KnownLeader",
    "X-Consul-LastContact",
)
"""The headers that must match. Content-Type must also match if there is a body."""
UNKNOWN_ID = "00000000-0000-4000-8000-000000000000"
"""The ID of a session that was never created."""
ID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
REPETITION = re.compile(r"(.{4})\1{999,}")
"""A part of a large value, plain or in Base64, which would bloat the recording."""


@pytest.fixture(scope="module")
def ours() -> Iterator[str]:
    with running_cluster(**steady_registry_spec({"session_ttl_min": SESSION_TTL_MIN})) as cluster:
        yield http_addresses(cluster.registry)[0]


@pytest.fixture(scope="module")
def consul(recording: Recording, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original[Consul]]:
    with Original(recording, lambda: Consul(tmp_path_factory.mktemp("theirs") / "consul")) as original:
        yield original


class ScriptRun:
    """Runs a script against one server and records the responses."""

    def __init__(self, address: str, script: Sequence[Request]) -> None:
        self.sessions: list[str] = []
        self.modified: dict[str, int] = {}
        self.indexes: set[int] = {0}
        self.responses: list[tuple[int, Any, dict[str, str]]] = []
        self.at_index: list[int] = []
        """The X-Consul-Index of each response, or 0 if it has none."""
        connection = http.client.HTTPConnection(address, timeout=30)
        try:
            for method, path, body in script:
                connection.request(method, self._substitute(path), self._substitute(body).encode() or None)
                response = connection.getresponse()
                text = response.read().decode()
                self.at_index.append(int(response.headers["X-Consul-Index"] or 0))
                headers = {name: response.headers[name] for name in HEADERS if name in response.headers}
                if text:
                    headers["Content-Type"] = response.headers["Content-Type"]
                self._record(response.status, text, headers)
        finally:
            connection.close()

    def _substitute(self, text: str) -> str:
        text = re.sub(r"\{session:(\d+)\}", lambda found: self.sessions[int(found[1])], text)
        return re.sub(r"\{index:([^}]*)\}", lambda found: str(self.modified.get(found[1], 0)), text)

    def _record(self, status: int, text: str, headers: dict[str, str]) -> None:
        body: Any = text
        with contextlib.suppress(ValueError):
            # The line count shows whether the JSON is pretty-printed.
            body = [json.loads(text), text.count("\n")]
        if isinstance(body, list) and isinstance(body[0], dict) and body[0].keys() == {"ID"}:
            self.sessions.append(body[0]["ID"])
        self._collect_indexes(body)
        self.responses.append((status, body, headers))

    def _collect_indexes(self, found: Any) -> None:
        if isinstance(found, list):
            for item in found:
                self._collect_indexes(item)
        elif isinstance(found, dict):
            self.indexes |= {found[name] for name in INDEXES if name in found}
            if "Key" in found and "ModifyIndex" in found:
                self.modified[found["Key"]] = found["ModifyIndex"]
            for item in found.values():
                self._collect_indexes(item)

    def comparable(self) -> list[tuple[int, Any, dict[str, str]]]:
        ranks = {index: rank for rank, index in enumerate(sorted(self.indexes))}
        return [
            # Consul's 404 for an unknown path has no body, while ours names the path.
            (status, "", {})
            if str(body).startswith("Quorate does not implement")
            else (status, self._normalize(body, ranks), headers)
            for status, body, headers in self.responses
        ]

    def _normalize(self, found: Any, ranks: dict[int, int]) -> Any:
        if isinstance(found, list):
            return [self._normalize(item, ranks) for item in found]
        if isinstance(found, dict):
            return {
                name: ranks[item] if name in INDEXES else self._normalize(item, ranks)
                for name, item in sorted(found.items())
            }
        if isinstance(found, str):
            # Each parser has its own wording for invalid JSON. Only one of the two servers reuses the index of a failed
            # transaction.
            found = re.sub(r"^(Request decode failed|Failed to parse body): .*", r"\1", found)
            found = re.sub(r"(?<=current modify index )\d+ != \d+", "another", found)
            found = REPETITION.sub(lambda run: f"<{len(run[0]) // 4} times {run[1]}>", found)
            return ID.sub(
                lambda id_: f"session {self.sessions.index(id_[0])}" if id_[0] in self.sessions else id_[0], found
            )
        return found


def txn(*operations: dict[str, Any]) -> Request:
    encoded = []
    for operation in operations:
        value = operation.get("Value")
        encoded.append(
            {"KV": operation if value is None else {**operation, "Value": base64.b64encode(value.encode()).decode()}}
        )
    # An index placeholder becomes a JSON number.
    return "PUT", "/v1/txn", re.sub(r'"(\{index:[^}]*\})"', r"\1", json.dumps(encoded))


def many(count: int, **operation: Any) -> Request:
    return txn(*[{"Verb": "set", "Key": f"many/{number}", **operation} for number in range(count)])


def sessions(*bodies: str) -> list[Request]:
    """Return requests that create the sessions and then read them."""
    creations = [("PUT", "/v1/session/create", body) for body in bodies]
    return [*creations, *[("GET", f"/v1/session/info/{{session:{number}}}", "") for number in range(len(bodies))]]


SCRIPTS: dict[str, list[Request]] = {
    "keys": [
        ("GET", "/v1/kv/none", ""),
        ("PUT", "/v1/kv/a", "1"),
        ("GET", "/v1/kv/a", ""),
        ("GET", "/v1/kv/a?raw", ""),
        ("PUT", "/v1/kv/a", "2"),
        ("PUT", "/v1/kv/a?flags=42", "2"),
        ("GET", "/v1/kv/a", ""),
        ("PUT", "/v1/kv/a?flags=-1", "2"),
        ("PUT", "/v1/kv/a?flags=18446744073709551615", "2"),
        ("GET", "/v1/kv/a", ""),
        ("PUT", "/v1/kv/a?flags=18446744073709551616", "2"),
        ("PUT", "/v1/kv/empty", ""),
        ("GET", "/v1/kv/empty", ""),
        ("DELETE", "/v1/kv/a", ""),
        ("DELETE", "/v1/kv/a", ""),
        ("GET", "/v1/kv/a", ""),
        ("PUT", "/v1/kv/a", "again"),
        ("GET", "/v1/kv/a", ""),
        ("PUT", "/v1/kv/with%20space/%C3%A4", "x"),
        ("GET", "/v1/kv/with%20space?recurse", ""),
        ("PUT", "/v1/kv/", "x"),
        ("GET", "/v1/kv/", ""),
        ("DELETE", "/v1/kv/", ""),
        ("PUT", "/v1/kv//lead", "x"),
        ("GET", "/v1/kv//lead", ""),
    ],
    "compare and set": [
        ("PUT", "/v1/kv/c?cas=0", "1"),
        ("PUT", "/v1/kv/c?cas=0", "2"),
        ("GET", "/v1/kv/c", ""),
        ("PUT", "/v1/kv/c?cas={index:c}", "3"),
        ("PUT", "/v1/kv/c?cas={index:c}", "4"),
        ("GET", "/v1/kv/c", ""),
        ("DELETE", "/v1/kv/c?cas=1", ""),
        ("DELETE", "/v1/kv/c?cas=0", ""),
        ("GET", "/v1/kv/c", ""),
        ("DELETE", "/v1/kv/c?cas={index:c}", ""),
        ("GET", "/v1/kv/c", ""),
        ("DELETE", "/v1/kv/c?cas=7", ""),
        ("PUT", "/v1/kv/c?cas=x", "1"),
        ("DELETE", "/v1/kv/c?cas=x", ""),
    ],
    "prefixes": [
        *[("PUT", f"/v1/kv/{key}", key) for key in ("p/a", "p/b", "p/c/d", "p/c/e", "q", "p")],
        ("GET", "/v1/kv/p/?recurse", ""),
        ("GET", "/v1/kv/p?recurse", ""),
        ("GET", "/v1/kv/p/?keys", ""),
        ("GET", "/v1/kv/p/?keys&separator=/", ""),
        ("GET", "/v1/kv/?keys&separator=/", ""),
        ("GET", "/v1/kv/p/?keys&separator=c", ""),
        ("GET", "/v1/kv/?recurse", ""),
        ("GET", "/v1/kv/none?recurse", ""),
        ("GET", "/v1/kv/none?keys", ""),
        ("DELETE", "/v1/kv/p/?recurse", ""),
        ("GET", "/v1/kv/?keys", ""),
        ("DELETE", "/v1/kv/?recurse", ""),
        ("GET", "/v1/kv/?keys", ""),
    ],
    "locks": [
        ("PUT", "/v1/session/create", '{"Name": "one", "LockDelay": "0s"}'),
        ("PUT", "/v1/session/create", '{"Name": "other", "LockDelay": "0s", "Behavior": "delete"}'),
        ("PUT", "/v1/kv/l?acquire={session:0}", "held"),
        ("GET", "/v1/kv/l", ""),
        ("PUT", "/v1/kv/l?acquire={session:0}", "again"),
        ("GET", "/v1/kv/l", ""),
        ("PUT", "/v1/kv/l?acquire={session:1}", "taken"),
        ("PUT", "/v1/kv/l?release={session:1}", "no"),
        ("PUT", "/v1/kv/l", "written by anyone"),
        ("GET", "/v1/kv/l", ""),
        ("PUT", "/v1/kv/l?release={session:0}", "free"),
        ("PUT", "/v1/kv/l?release={session:0}", "free"),
        ("GET", "/v1/kv/l", ""),
        ("PUT", "/v1/kv/l?acquire={session:1}", "mine"),
        ("GET", "/v1/kv/l", ""),
        ("PUT", "/v1/session/destroy/{session:1}", ""),
        ("GET", "/v1/kv/l", ""),
        ("PUT", "/v1/kv/k?acquire={session:0}", ""),
        ("PUT", "/v1/session/destroy/{session:0}", ""),
        ("GET", "/v1/kv/k", ""),
        ("PUT", "/v1/session/destroy/{session:0}", ""),
        ("PUT", "/v1/kv/l?acquire={session:0}", ""),
        ("PUT", "/v1/kv/l?release={session:0}", ""),
        ("PUT", "/v1/kv/l?acquire=", ""),
        ("PUT", "/v1/session/renew/{session:0}", ""),
        ("PUT", "/v1/session/create", '{"Behavior": "keep"}'),
        ("PUT", "/v1/session/create", '{"TTL": "0.5s"}'),
        ("PUT", "/v1/session/create", '{"TTL": "x"}'),
        ("PUT", "/v1/session/create", '{"LockDelay": "x"}'),
        ("PUT", "/v1/session/create", "no json"),
        ("GET", "/v1/session/info/{session:0}", ""),
        ("GET", "/v1/session/create", ""),
    ],
    "transactions": [
        txn({"Verb": "set", "Key": "t/a", "Value": "1"}, {"Verb": "get", "Key": "t/a"}),
        txn({"Verb": "cas", "Key": "t/a", "Value": "2", "Index": "{index:t/a}"}),
        txn({"Verb": "cas", "Key": "t/a", "Value": "3", "Index": 1}, {"Verb": "set", "Key": "t/b", "Value": "no"}),
        txn({"Verb": "set", "Key": "t/b", "Value": "x", "Flags": 9}, {"Verb": "get-tree", "Key": "t/"}),
        txn({"Verb": "get", "Key": "none"}),
        txn({"Verb": "get-tree", "Key": "none"}),
        txn({"Verb": "check-index", "Key": "t/a", "Index": 1}),
        txn({"Verb": "check-index", "Key": "t/b", "Index": "{index:t/b}"}),
        txn({"Verb": "check-not-exists", "Key": "t/a"}),
        txn({"Verb": "check-not-exists", "Key": "none"}, {"Verb": "set", "Key": "none", "Value": "now"}),
        txn({"Verb": "delete-cas", "Key": "t/a", "Index": 1}),
        txn({"Verb": "delete", "Key": "t/a"}, {"Verb": "delete", "Key": "t/a"}),
        txn({"Verb": "delete-tree", "Key": "t/"}, {"Verb": "get-tree", "Key": "t/"}),
        txn({"Verb": "cas", "Key": "t/new", "Value": "1", "Index": 0}),
        txn({"Verb": "cas", "Key": "t/new", "Value": "1", "Index": 0}),
        txn({"Verb": "nonsense", "Key": "t/new"}),
        ("PUT", "/v1/session/create", '{"LockDelay": "0s"}'),
        txn({"Verb": "lock", "Key": "t/l", "Value": "1", "Session": "{session:0}"}),
        txn({"Verb": "check-session", "Key": "t/l", "Session": "{session:0}"}),
        txn({"Verb": "unlock", "Key": "t/l", "Value": "2", "Session": "{session:0}"}),
        txn({"Verb": "unlock", "Key": "t/l", "Value": "2", "Session": "{session:0}"}),
        txn({"Verb": "check-session", "Key": "t/l", "Session": "{session:0}"}),
        txn(),
        ("PUT", "/v1/txn", "no json"),
        ("PUT", "/v1/txn", "{}"),
        ("PUT", "/v1/txn", "[3]"),
        ("GET", "/v1/txn", ""),
    ],
    "limits": [
        ("PUT", "/v1/kv/big", "x" * (512 << 10)),
        ("GET", "/v1/kv/big", ""),
        ("PUT", "/v1/kv/big", "x" * ((512 << 10) + 1)),
        ("PUT", "/v1/kv/big", "x" * 1_000_000),
        many(64),
        txn({"Verb": "set", "Key": "big", "Value": "x" * 390_000}),
        txn({"Verb": "set", "Key": "big", "Value": "x" * 400_000}),
        txn({"Verb": "set", "Key": "big", "Value": "x" * 1_000_000}),
        ("PUT", "/v1/session/create", '{"TTL": "900ms"}'),
        ("PUT", "/v1/session/create", '{"TTL": "24h1s"}'),
        ("PUT", "/v1/session/create", '{"TTL": "-15s"}'),
    ],
    "invalid requests": [
        ("PUT", f"/v1/kv/a?cas=0&acquire={UNKNOWN_ID}", "1"),
        ("PUT", f"/v1/kv/a?release={UNKNOWN_ID}&acquire={UNKNOWN_ID}&flags=1", "1"),
        ("DELETE", "/v1/kv/a?cas=0&recurse", ""),
        ("PUT", "/v1/kv/a?flags=", "1"),
        ("PUT", f"/v1/kv/a?acquire={UNKNOWN_ID}", "1"),
        ("PUT", f"/v1/kv/a?release={UNKNOWN_ID}", "1"),
        ("PUT", "/v1/kv/a?acquire=none", "1"),
        ("PUT", "/v1/kv/a?release=none", "1"),
        ("GET", "/v1/kv/a?index=", ""),
        ("GET", "/v1/kv/a?index=x", ""),
        ("GET", f"/v1/kv/a?index={'9' * 5000}", ""),
        ("GET", f"/v1/kv/a?index=1&wait={'9' * 400}s", ""),
        ("PUT", f"/v1/kv/a?flags={'9' * 5000}", ""),
        ("GET", "/v1/kv/a?index=1&wait=-5s", ""),
        ("GET", "/v1/kv/a?index=1&wait=5", ""),
        ("GET", "/v1/kv/a?max_stale=x", ""),
        ("GET", "/v1/kv/a?max_stale=5s", ""),
        ("GET", "/v1/kv/a?stale&consistent", ""),
        ("GET", "/v1/kv/a?ns=team", ""),
        ("GET", "/v1/kv/a?dc=mars", ""),
        ("GET", "/v1/kv/a%0Ab", ""),
        ("POST", "/v1/kv/a", "1"),
        ("OPTIONS", "/v1/kv/a", ""),
        ("GET", "/v1/kv", ""),
        txn({"Verb": "get", "Key": ""}, {"Verb": "nonsense", "Key": "x"}),
        txn({"Verb": "get", "Key": "none"}, {"Verb": "nonsense", "Key": "x"}),
        txn({"Verb": "lock", "Key": "x"}, {"Verb": "unlock", "Key": "x"}),
        txn({"Verb": "lock", "Key": "x", "Session": "none"}, {"Verb": "unlock", "Key": "x", "Session": "none"}),
        txn({"Verb": "lock", "Key": "x", "Session": UNKNOWN_ID}, {"Verb": "unlock", "Key": "x", "Session": UNKNOWN_ID}),
        txn({"Verb": "set", "Key": "x", "Verbose": 1}),
        txn({"Verb": "set", "Key": "x", "Index": "1"}),
        ("PUT", "/v1/txn", "null"),
        ("PUT", "/v1/txn", "[{}]"),
        ("PUT", "/v1/txn", '[{"KV": {"Verb": "set", "Key": "\\ud800", "Value": null}}]'),
        ("OPTIONS", "/v1/txn", ""),
        ("PUT", "/v1/session/create", '{"TTL": 15}'),
        ("PUT", "/v1/session/create", '{"TTL": "15"}'),
        ("PUT", "/v1/session/create", '{"Name": 3}'),
        ("PUT", "/v1/session/create", '{"Checks": "serfHealth"}'),
        ("PUT", "/v1/session/create", '{"Checks": ["web"]}'),
        ("PUT", "/v1/session/create", '{"ServiceChecks": [{"ID": "web"}]}'),
        ("PUT", "/v1/session/create", '{"Node": "nowhere"}'),
        ("PUT", "/v1/session/create", '{"Node": ""}'),
        *[
            (method, f"/v1/session/{action}/{session}", "")
            for session in ("", "none", UNKNOWN_ID)
            for method, action in (("PUT", "renew"), ("PUT", "destroy"))
        ],
        ("GET", "/v1/session/info/", ""),
        ("GET", f"/v1/session/info/{UNKNOWN_ID}", ""),
        ("GET", "/v1/session/node/", ""),
        ("GET", "/v1/session/list/all", ""),
        ("PUT", "/v1/session/list", ""),
        ("PUT", "/v1/status/leader", ""),
        ("GET", "/v1/nothing", ""),
    ],
    "pretty": [
        ("PUT", "/v1/kv/p?pretty", "1"),
        ("GET", "/v1/kv/p?pretty", ""),
        ("GET", "/v1/kv/?keys&pretty=false", ""),
        ("GET", "/v1/kv/none?pretty", ""),
        ("PUT", "/v1/txn?pretty", '[{"KV": {"Verb": "get", "Key": "none"}}]'),
        ("GET", "/v1/kv/p?raw&pretty", ""),
    ],
    "session fields": sessions(
        "",
        "{}",
        '{"Name": "one", "TTL": "90s", "LockDelay": "500ms", "Behavior": "delete", "Checks": []}',
        '{"name": "two", "ttl": "1m30s", "lockdelay": 5, "nodechecks": ["serfHealth"]}',
        '{"TTL": "0", "LockDelay": "90s", "NodeChecks": [], "ServiceChecks": []}',
        '{"TTL": "15.0s", "LockDelay": "0.001s", "Checks": ["serfHealth"], "NodeChecks": ["serfHealth"]}',
        '{"TTL": "+1h", "LockDelay": 5000, "Node": "node-1"}',
    ),
    "lock delays": [
        ("PUT", "/v1/session/create", '{"LockDelay": "60s"}'),
        ("PUT", "/v1/session/create", '{"LockDelay": "60s", "Behavior": "delete"}'),
        ("PUT", "/v1/session/create", '{"LockDelay": "60s"}'),
        ("PUT", "/v1/kv/d/kept?acquire={session:0}", "1"),
        ("PUT", "/v1/kv/d/let/go?acquire={session:0}", "1"),
        ("PUT", "/v1/kv/d/let/go?release={session:0}", "1"),
        ("PUT", "/v1/kv/d/deleted?acquire={session:1}", "1"),
        ("PUT", "/v1/session/destroy/{session:0}", ""),
        ("PUT", "/v1/session/destroy/{session:1}", ""),
        *[("PUT", f"/v1/kv/d/{key}?acquire={{session:2}}", "1") for key in ("kept", "let/go", "deleted")],
        txn({"Verb": "lock", "Key": "d/kept", "Session": "{session:2}"}, {"Verb": "get", "Key": "none"}),
        ("PUT", "/v1/kv/d/kept", "written by anyone"),
        ("PUT", "/v1/kv/d/kept?acquire={session:2}", "1"),
    ],
}


@pytest.mark.parametrize("name", SCRIPTS)
def test_responses_match_consul(name: str, ours: str, consul: Original[Consul]) -> None:
    compare(SCRIPTS[name], ours, consul)


def test_random_requests_match_consul(ours: str, consul: Original[Consul], capsys: pytest.CaptureFixture[str]) -> None:
    seed = soaking.seed("QUORATE_SEED")
    with capsys.disabled():
        sys.stdout.write(f"\nrandom requests to Consul and Quorate, seed {seed}")
    rng = random.Random(seed)
    for _ in range(20):
        compare(random_script(rng), ours, consul)


WATCHED = [
    "/v1/kv/i/a",
    "/v1/kv/i/l",
    "/v1/kv/i/p/?recurse",
    "/v1/kv/i/p/?keys",
    "/v1/kv/i/?recurse",
    "/v1/kv/i/?keys&separator=/",
]
CHANGES: list[Request] = [
    ("PUT", "/v1/kv/i/a", "2"),
    ("PUT", "/v1/kv/i/a", "2"),
    ("PUT", "/v1/kv/i/a?flags=1", "2"),
    ("PUT", "/v1/kv/i/p/x", "1"),
    txn({"Verb": "set", "Key": "i/p/x", "Value": "1"}, {"Verb": "get", "Key": "i/p/x"}),
    txn({"Verb": "set", "Key": "i/p/x", "Value": "2"}, {"Verb": "set", "Key": "i/a", "Value": "2", "Flags": 1}),
    ("PUT", "/v1/kv/elsewhere", "1"),
    ("PUT", "/v1/kv/i/a?cas=1", "3"),
    ("DELETE", "/v1/kv/i/p/x", ""),
    ("DELETE", "/v1/kv/i/p/x", ""),
    ("PUT", "/v1/kv/i/l?acquire={session:0}", "held"),
    ("PUT", "/v1/kv/i/l?acquire={session:0}", "held"),
    txn({"Verb": "lock", "Key": "i/l", "Value": "held", "Session": "{session:0}"}),
    ("PUT", "/v1/kv/i/l?acquire={session:0}&flags=1", "held"),
    ("PUT", "/v1/kv/i/l", "held"),
    ("PUT", "/v1/kv/i/l", "held"),
    ("PUT", "/v1/kv/i/l?acquire={session:0}", "held"),
    ("PUT", "/v1/session/renew/{session:0}", ""),
    ("PUT", "/v1/session/destroy/{session:0}", ""),
]


def test_index_grows_exactly_when_the_response_changes(ours: str, consul: Original[Consul]) -> None:
    """Clients block on the index. Otherwise consul-template would render again, and Terraform's CAS would fail."""
    script: list[Request] = [
        ("PUT", "/v1/session/create", '{"LockDelay": "0s"}'),
        *[("PUT", f"/v1/kv/i/{key}", "1") for key in ("a", "l", "p/y")],
    ]
    for change in [("GET", "/v1/status/leader", ""), *CHANGES]:
        script += [change, *[("GET", path, "") for path in WATCHED]]

    def grown(address: str) -> list[str]:
        """Return, for each change, the reads whose index grew."""
        indexes = ScriptRun(address, script).at_index[4:]
        size = len(WATCHED) + 1
        rounds = [indexes[at + 1 : at + size] for at in range(0, len(indexes), size)]
        return [
            f"{change[:2]}: {[path for path, old, new in zip(WATCHED, before, after, strict=True) if new > old]}"
            for change, before, after in zip(CHANGES, rounds, rounds[1:], strict=False)
        ]

    assert grown(ours) == consul.responses(lambda server: grown(server.http))


def test_unrenewed_session_lives_for_two_ttls(ours: str, consul: Original[Consul]) -> None:
    def lifetime(address: str) -> float:
        """Return the seconds from just before the session's creation until its lock is seen to be free."""
        connection = http.client.HTTPConnection(address, timeout=60)

        def send(method: str, path: str, body: str = "") -> tuple[Any, str]:
            connection.request(method, path, body)
            response = connection.getresponse()
            return json.loads(response.read()), response.headers["X-Consul-Index"]

        began = time.monotonic()
        session = send("PUT", "/v1/session/create", '{"TTL": "1s", "LockDelay": "0s"}')[0]["ID"]
        assert send("PUT", f"/v1/kv/short?acquire={session}")[0]
        (entry,), index = send("GET", "/v1/kv/short")
        while "Session" in entry:
            (entry,), index = send("GET", f"/v1/kv/short?index={index}&wait=30s")
        connection.close()
        return time.monotonic() - began

    assert lifetime(ours) >= 2.0
    assert consul.responses(lambda server: lifetime(server.http) >= 2.0)


def random_script(rng: random.Random) -> list[Request]:
    keys = ["r", "r/a", "r/b", "r/a/c", "s"]
    script: list[Request] = [("PUT", "/v1/session/create", '{"LockDelay": "0s"}') for _ in range(2)]
    for number in range(40):
        key = rng.choice(keys)
        value = str(number)
        where = urllib.parse.quote(key)
        index = rng.choice([f"{{index:{key}}}", f"{{index:{key}}}", "0", "1"])
        session = f"{{session:{rng.randrange(2)}}}"
        kind = rng.randrange(11)
        if kind < 2:
            script.append(("PUT", f"/v1/kv/{where}?flags={number}", value))
        elif kind == 2:
            script.append(("PUT", f"/v1/kv/{where}?cas={index}", value))
        elif kind == 3:
            script.append(("DELETE", f"/v1/kv/{where}{rng.choice(['', '?recurse', '?cas=' + index])}", ""))
        elif kind < 6:
            script.append(("PUT", f"/v1/kv/{where}?{rng.choice(['acquire', 'acquire', 'release'])}={session}", value))
        elif kind < 9:
            script.append(
                ("GET", f"/v1/kv/{where}{rng.choice(['', '?recurse', '?keys', '?keys&separator=/', '?raw'])}", "")
            )
        else:
            operations: list[dict[str, Any]] = []
            for _ in range(rng.randint(1, 4)):
                verb = rng.choice(
                    [
                        "set",
                        "cas",
                        "get",
                        "get-tree",
                        "check-index",
                        "check-not-exists",
                        "delete",
                        "delete-cas",
                        "delete-tree",
                        "lock",
                        "unlock",
                        "check-session",
                    ]
                )
                operation: dict[str, Any] = {"Verb": verb, "Key": rng.choice(keys)}
                if verb in ("set", "cas", "lock", "unlock"):
                    operation["Value"] = value
                if verb in ("cas", "check-index", "delete-cas"):
                    operation["Index"] = int(index) if index.isdigit() else index
                if verb in ("lock", "unlock", "check-session"):
                    operation["Session"] = session
                operations.append(operation)
            script.append(txn(*operations))
    return script


def compare(script: Sequence[Request], ours: str, consul: Original[Consul]) -> None:
    def run(address: str) -> list[tuple[int, Any, dict[str, str]]]:
        return ScriptRun(address, [("DELETE", "/v1/kv/?recurse", ""), *script]).comparable()[1:]

    theirs = consul.responses(lambda server: run(server.http))
    different = [
        f"{number}: {request}\n   ours: {mine}\n theirs: {other}"
        for number, (request, mine, other) in enumerate(zip(script, run(ours), theirs, strict=True))
        if mine != other
    ]
    assert not different, "\n".join(different)
