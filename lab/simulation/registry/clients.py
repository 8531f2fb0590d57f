"""Clients use locks, keys and registrations through Consul's API on any member. Their history must be linearizable.

"No cluster leader" promises that a write was not applied. Any other error leaves its outcome open.
"""

import json
from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Callable, Mapping
from itertools import count
from typing import Any, Final

from lab.checkers import linearizability
from lab.checkers.history import History
from lab.checkers.models import Model
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.registry.model import READS, WRITES, State, StepModel
from lab.simulation.registry.world import World
from quorate.common.net.http.message import Response
from quorate.common.time_units import MILLISECOND
from quorate.servers.consul.protocol.errors import NO_LEADER
from quorate.servers.registry.state.records import CRITICAL, PASSING

_IN_FLIGHT_MAX: Final = 3
"""The limit of open requests in one ``_queue`` of a member. It bounds the checker's search, as does the next one."""
_UNKNOWN_MAX: Final = 3
"""After this many writes with unknown outcome, the clients move on to a new node and key."""
_CONFIGURATIONS_MAX: Final = 200_000
_REFUSALS: Final = (b"invalid session", b"Missing node registration", b"Missing check", b"is in critical state")

ClientRequest = tuple[tuple[object, ...], str, object, Callable[[Any], Any]]
"""The model's arguments, the method and target, the body, and a function that makes the result of the response's."""


def check_history(world: World, history: History, model: Model) -> None:
    """Report a violation unless the history is linearizable."""
    verdict = linearizability.check(history, model, configurations=_CONFIGURATIONS_MAX)
    world.probe(f"history of {model.name}: {verdict.outcome}")
    if (failure := verdict.failure) is not None:
        world.report_violation(f"linearizability: {failure.blocked.operation} cannot follow {failure.state}")


class Clients:
    """The workload and its checker."""

    model = StepModel("consul-node", State(), READS, WRITES)
    mix: tuple[str, ...] = (
        *[*READS] * 3,
        *WRITES,
        *("register", "deregister", "set_check", "create_session", "acquire") * 2,
    )

    def __init__(self, world: World) -> None:
        self.active = True
        self.in_flight: Counter[tuple[int, str]] = Counter()
        self._world = world
        self.stream = RandomStream(world.seed, "clients")
        self._history = History(lambda: world.scheduler.now)
        self._numbers = count(1)
        self._node = "n0"
        self._sessions: list[str] = []
        self._unknown: Counter[str] = Counter()

    def start(self) -> None:
        """Send requests. Many follow each other so closely that they conflict."""
        if not self.active:
            return
        world, stream = self._world, self.stream
        if self._unknown[self._node] >= _UNKNOWN_MAX:
            self._node, self._sessions = f"n{len(self._unknown)}", []
        sid, name = stream.choice(world.servers), stream.choice(self.mix)
        if world.process(sid) is not None and self.in_flight[sid, self._queue(name)] < _IN_FLIGHT_MAX:
            self._send(sid, name)
        mean = 2 * world.options["duration"] // world.options["requests"]
        world.scheduler.after(stream.around(MILLISECOND if stream.chance(0.5) else mean), self.start)

    def check(self) -> None:
        """Check the history."""
        check_history(self._world, self._history, self.model)

    def requests(self, group: str, number: int, session: str) -> Mapping[str, ClientRequest]:
        """Return a request for each operation of the model. Each ``group`` has a history of its own."""
        return _requests(group, number, session, self.stream.choice((PASSING, PASSING, PASSING, CRITICAL)))

    def _queue(self, name: str) -> str:
        """Return an operation's queue. A member that holds writes for lack of a leader still gets other requests."""
        return "read" if name in self.model.reads else name if name == "deregister" else "write"

    def _send(self, sid: int, name: str) -> None:
        node, sessions, stream, queue = self._node, self._sessions, self.stream, (sid, self._queue(name))
        session = stream.choice(sessions[-2:]) if sessions else ""
        requests = self.requests(node, next(self._numbers), session)
        if not session and session in requests[name][0] and "create_session" in requests:
            name = "create_session"
        arguments, line, body, parse = requests[name]
        operation = self._history.invoke(f"m{sid}", name, node, arguments)
        self.in_flight[queue] += 1

        def responded(response: Response | None) -> None:
            self.in_flight[queue] -= 1
            if response is not None and response.status in (200, 404, 409):
                result = parse(json.loads(response.body or b"null"))
                if name == "create_session":
                    sessions.append(result)
                    operation.value, result = (result,), True
                self._history.end(operation, "ok", result)
                self._world.probe(f"{name}: {bool(result)}")
            elif response is not None and any(text in response.body for text in _REFUSALS):
                self._history.end(operation, "ok", False)
            elif name in self.model.reads or (response is not None and response.body == NO_LEADER.encode()):
                self._history.end(operation, "fail")
            else:
                self._history.end(operation, "unknown")
                self._unknown[node] += 1
            if response is not None and response.status not in (200, 404, 409, 500):
                self._world.report_violation(f"clients: {line} returns {response.status} {response.body!r}")

        self._world.request(sid, line, body, responded)


def _requests(node: str, number: int, session: str, status: str) -> dict[str, ClientRequest]:
    """Return the request for each operation of the model. The key and the service are named after the node."""
    register, deregister, txn = "PUT /v1/catalog/register", "PUT /v1/catalog/deregister", "PUT /v1/txn"
    host, service = {"Node": node, "Address": "10.1.0.2"}, {"Service": node, "ID": node, "Port": number}
    key, value = f"/v1/kv/{node}", b64encode(b"%d" % number).decode()

    def mixed(key_verb: str, service_verb: str) -> list[object]:
        return [
            {"Service": {"Verb": service_verb, "Node": node, "Service": service}},
            {"KV": {"Verb": key_verb, "Key": node, "Value": value, "Session": session}},
        ]

    def committed(response: Any) -> bool:
        return not response["Errors"]

    def both(response: Any) -> object:
        found = response["Results"]
        return (found[0]["Service"]["Port"], *_item([found[1]["KV"]])) if found else 0

    new_session = {"Node": node, "NodeChecks": ["c"], "LockDelay": "0s"}
    return {
        "get_key": ((), f"GET {key}", None, _item),
        "get_service": ((), f"GET /v1/catalog/service/{node}", None, lambda found: sum(map(_port, found))),
        "get_session": ((session,), f"GET /v1/session/info/{session}", None, bool),
        "get_both": ((), txn, mixed("get-or-empty", "get"), both),
        "register": ((number,), register, {**host, "Service": service}, bool),
        "deregister": ((), deregister, {"Node": node, "ServiceID": node}, bool),
        "set_check": ((status,), register, {**host, "Check": {"Name": "c", "Status": status}}, bool),
        "remove_check": ((), deregister, {"Node": node, "CheckID": "c"}, bool),
        "remove_node": ((), deregister, {"Node": node}, bool),
        "create_session": (("",), "PUT /v1/session/create", new_session, lambda created: created["ID"]),
        "destroy_session": ((session,), f"PUT /v1/session/destroy/{session}", None, bool),
        "acquire": ((session, number), f"PUT {key}?acquire={session}", number, bool),
        "release": ((session, number), f"PUT {key}?release={session}", number, bool),
        "put": ((number,), f"PUT {key}", number, bool),
        "delete": ((), f"DELETE {key}", None, bool),
        "lock_and_register": ((session, number), txn, mixed("lock", "set"), committed),
        "put_and_register": ((number,), txn, mixed("set", "set"), committed),
    }


def _port(entry: Any) -> int:
    return int(entry["ServicePort"])


def _item(found: Any) -> tuple[int, str]:
    """Return the value and the holder of a key."""
    item = found[0] if found else {}
    return int(b64decode(item.get("Value") or "") or 0), item.get("Session") or ""
