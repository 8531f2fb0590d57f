"""Three real sentinels, a master and its replicas on a fault-free virtual network, for tests of event order."""

from collections.abc import Callable
from typing import Any

from lab.simulation.engine import trace as kinds
from lab.simulation.sentinel import options
from lab.simulation.sentinel.redis import RedisServer
from lab.simulation.sentinel.world import FIRST_SERVER, MASTER, World
from quorate.common.time_units import MICROSECOND, MILLISECOND, SECOND
from quorate.servers.sentinel.monitor.instances import Master
from quorate.servers.sentinel.monitor.monitor import Monitor
from quorate.servers.sentinel.protocol.resp import Value

FAULT_FREE = {
    "sentinels": 3,
    "replicas": 2,
    "quorum": 2,
    "down_after": 500 * MILLISECOND,
    "failover_timeout": 5 * SECOND,
    "parallel_syncs": 1,
    "strict": False,
    "keeps_data": True,
    "priorities": False,
    "backlog": 1 << 20,
    "sync_delay": 0,
    "loading": 0,
    "sync_loading": 0,
    "delay": 200 * MICROSECOND,
    "disk_latency": 500 * MICROSECOND,
    "split": 0.0,
    "batching": 0.0,
    "drift_ppm": 0,
    "writers": 1,
    "residents": False,
    "think": 10 * MILLISECOND,
}
FIRST = FIRST_SERVER
"""The ID of the initial master. Its replicas have the following IDs."""


class Scenario:
    """A deployment in which discovery is already complete."""

    def __init__(self, seed: int = 1, **changes: object) -> None:
        self.world = World(seed, options.complete(seed, {**FAULT_FREE, **changes}), False)
        self.events: list[tuple[int, int, str]] = []
        """The (time, sentinel, event text) of every event."""
        note = self.world.note

        def noted(kind: str, sid: int, text: str = "") -> None:
            if kind == kinds.ROLE:
                self.events.append((self.now, sid, text))
            note(kind, sid, text)

        self.world.note = noted  # type: ignore[method-assign]
        for sid in self.world.member_ids:
            self.world.start(sid)
        self.world.start_writers()
        self.until(lambda: not self.world.disagreement() and self._discovery_complete())
        self.run_for(SECOND)

    @property
    def now(self) -> int:
        return self.world.scheduler.now

    def _discovery_complete(self) -> bool:
        sentinels = self.world.sentinels
        return all(len(self.master(sid).sentinels) == len(sentinels) - 1 for sid in sentinels)

    def monitor(self, sid: int) -> Monitor:
        monitor = self.world.monitor(sid)
        assert monitor is not None
        return monitor

    def master(self, sid: int) -> Master:
        return self.monitor(sid).masters[MASTER]

    def server(self, sid: int) -> RedisServer:
        server = self.world.server(sid)
        assert server is not None
        return server

    def execute(self, sid: int, *words: str | int) -> Value:
        """Send a command to a sentinel over another sentinel's connection, and wait for the reply."""
        others = self.master(2 if sid == 1 else 1).sentinels
        replies: list[Value] = []
        assert others[self.monitor(sid).config.my_id].link.send(replies.append, *words)
        self.until(lambda: replies)
        return replies[0]

    def run_for(self, duration: int) -> None:
        """Run the simulation for ``duration`` nanoseconds."""
        end = self.now + duration
        self.world.scheduler.at(end, lambda: None)
        while self.now < end:
            self._step()

    def until(self, condition: Callable[[], Any], timeout: int = 60 * SECOND) -> None:
        limit = self.now + timeout
        while not condition():
            assert self.now < limit, f"not within {timeout / SECOND:g} s: {self.world.disagreement()}"
            self._step()

    def until_switched(self, dead: int) -> None:
        """Run until every process except the old master ``dead`` agrees on a new master."""
        self.until(lambda: self.world.leader() != dead and not self.world.disagreement(dead))

    def _step(self) -> None:
        assert self.world.scheduler.step()
        assert not self.world.failure, self.world.failure

    def kill(self, sid: int) -> None:
        self.world.kill(sid, powered=True)

    def event_names(self, sid: int, since: int = 0) -> list[str]:
        """Return the names of one sentinel's events, except those that depend only on its local view."""
        names = [text.split(" ")[0] for at, of, text in self.events if of == sid and at >= since]
        return [name for name in names if "link-reconnection" not in name and name not in _LOCAL_EVENTS]


_LOCAL_EVENTS = ("+role-change", "-role-change", "+sdown", "-sdown", "+odown", "-odown")
