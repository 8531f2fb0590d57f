"""The option ``restores``: clients save and restore snapshots, while transactions write new *generations*.

A generation is one number in three keys and in a service's port. Large keys lie between them, so that a restore takes
several log entries. No member may ever have parts of two generations. The generation is also a linearizable register:
a save reads it, and a restore writes the saved one. A restore that reports "nothing was restored" has no effect.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Final

from lab.checkers.history import History
from lab.checkers.models import Register
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.registry.clients import check_history
from lab.simulation.registry.world import MemberProcess, World
from quorate.common.net.http.message import Response
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consul.endpoints.snapshot.archive import Reader
from quorate.servers.consul.protocol.errors import NO_LEADER
from quorate.servers.kv.protocol.commands import STAGED_ITEM
from quorate.servers.kv.protocol.items import unpack_item
from quorate.servers.kv.store.tables import RowChange
from quorate.servers.registry.state.records import Key

_KEYS: Final = ("g/a", "g/c", "g/e")
_FIRST_KEYS: Final = {"g/a": b"0", "g/b": bytes(260 << 10), "g/c": b"0", "g/d": bytes(260 << 10), "g/e": b"0"}
_INSTANCE: Final = Key("generation", "generation", "generations")
_NO_EFFECT: Final = (NO_LEADER.encode(), b"nothing was restored", b"a restore is in progress")


class Restores:
    """The workload and its checker."""

    def __init__(self, world: World) -> None:
        self.active = True
        self.in_flight = 0
        self._world = world
        self._stream = RandomStream(world.seed, "restores")
        self._history = History(lambda: world.scheduler.now)
        self._generations = count(1)
        self._files: list[tuple[int, bytes]] = []

    def start(self, written: int = 0) -> None:
        """Create the keys in order, each only if it is missing, and then start the clients."""
        if written == len(_FIRST_KEYS):
            self._next()
        elif self.active:
            key, value = list(_FIRST_KEYS.items())[written]

            def responded(response: Response | None) -> None:
                done = response is not None and response.status == 200
                self._world.scheduler.after(0 if done else 200 * MILLISECOND, self.start, written + done)

            self._world.request(self._stream.choice(self._world.servers), f"PUT /v1/kv/{key}?cas=0", value, responded)

    def check(self) -> None:
        """Check the history."""
        check_history(self._world, self._history, Register(initial=0))

    def _next(self) -> None:
        if not self.active:
            return
        stream, kind = self._stream, self._stream.between(0, 9)
        self._world.scheduler.after(stream.around(SECOND // 3), self._next)
        if self.in_flight > 5:
            return
        if kind < 3:
            self._send("read", None, f"GET /v1/kv/{_KEYS[0]}", None, _read)
        elif kind < 6:
            number = next(self._generations)
            self._send("write", number, "PUT /v1/txn", _generation(number), lambda body: None)
        elif kind < 7 or not self._files:
            self._send("read", None, "GET /v1/snapshot", None, self._saved)
        else:
            number, file = stream.choice(self._files)
            self._send("write", number, "PUT /v1/snapshot", file, lambda body: self._world.probe("restored"))

    def _send(self, name: str, value: int | None, line: str, body: object, parse: Callable[[bytes], object]) -> None:
        sid = self._stream.choice(self._world.servers)
        if self._world.process(sid) is None:
            return
        operation = self._history.invoke(f"m{sid}", name, None, value)
        self.in_flight += 1

        def responded(response: Response | None) -> None:
            self.in_flight -= 1
            if response is not None and response.status == 200:
                self._history.end(operation, "ok", parse(response.body))
            elif response is None or response.status == 500:
                failed = response is not None and response.body.startswith(_NO_EFFECT)
                self._history.end(operation, "fail" if failed else "unknown")
            else:
                self._world.report_violation(f"restores: {line} returns {response.status} {response.body!r}")

        self._world.request(sid, line, body, responded)

    def _saved(self, file: bytes) -> int:
        items = (unpack_item(record, 1)[0] for record in Reader(file).records() if record.startswith(STAGED_ITEM))
        number = next(int(item.value) for item in items if item.key == _KEYS[0].encode())
        self._files.append((number, file))
        return number

    def started(self, process: MemberProcess) -> None:
        """Follow a member's state."""
        process.row_listeners.append(partial(self._check_state, process))
        self._check_state(process, None)

    def _check_state(self, process: MemberProcess, changes: list[RowChange] | None) -> None:
        machine = process.registry.service.machine
        if changes is None and machine.staged:
            self._world.probe("snapshot has a staged restore")
        if not self._history.operations or machine.tables is not process.shown:
            return
        instance = process.registry.catalog.instance(_INSTANCE)
        values = {key: item.value for key in _FIRST_KEYS if (item := machine.store.current.get(key.encode()))}
        numbers = [0 if instance is None else instance.port, *[int(values.get(key, 0)) for key in _KEYS]]
        if len(set(numbers)) > 1 or (numbers[0] and len(values) < len(_FIRST_KEYS)):
            self._world.report_violation(
                f"atomicity: member {process.sid} has the generations {numbers} in {[*values]}"
            )


def _read(body: bytes) -> int:
    return int(b64decode(json.loads(body)[0]["Value"]))


def _generation(number: int) -> list[object]:
    service, value = {"Service": _INSTANCE.service, "Port": number}, b64encode(b"%d" % number).decode()
    return [
        {"Node": {"Verb": "set", "Node": {"Node": _INSTANCE.node, "Address": "10.1.0.3"}}},
        {"Service": {"Verb": "set", "Node": _INSTANCE.node, "Service": service}},
        *[{"KV": {"Verb": "set", "Key": key, "Value": value}} for key in _KEYS],
    ]
