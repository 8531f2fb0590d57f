"""Sentinels in strict mode on the ``monitor_bench``: one that is the only voter, or a group of several."""

from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Self

from tests.servers.unit.sentinel.monitor_bench import HISTORY, ME, Bench, Server, Socket, Voter

from quorate.servers.sentinel.config.agreement_state import AgreementState, Snapshot
from quorate.servers.sentinel.config.model import STRICT_USER, KnownSentinel
from quorate.servers.sentinel.monitor.agreement.group import Agreement
from quorate.servers.sentinel.monitor.agreement.replica import voter_of
from quorate.servers.sentinel.monitor.strict.in_sync_set import InSyncSet, Position, SetMember
from quorate.servers.sentinel.monitor.strict.mode import StrictMode
from quorate.servers.sentinel.protocol.resp import Value

GROUP = 0xABC
STEPS = {
    "claim": "repl-backlog-ttl",
    "promote": "SLAVEOF NO ONE",
    "detach": "SLAVEOF 127.0.0.1 1",
    "attach": "masteruser",
    "refuse": "resetpass; ",
    "cut": "KILL TYPE slave",
    "admit": "resetpass #",
    "freeze": "masterauth ; CLIENT PAUSE",
    "withhold": "masterauth",
    "pause": "CLIENT PAUSE",
    "release": "KILL TYPE normal",
    "unpause": "CLIENT UNPAUSE",
}
"""The names of the leader's orders. An order has the first name whose text it contains."""


def at(offset: int) -> Position:
    """Return a position in the first master's stream."""
    return Position(offset, HISTORY)


def member(server: Server, **fields: Any) -> SetMember:
    return SetMember(server.runid, server.host, server.port, **fields)


def saved_state(owner: str, voters: Sequence[str], value: bytes, group: int = GROUP) -> AgreementState:
    """Return the state of a voter. The token of each voter is its place in ``voters``, from 1."""
    members = tuple(voter_of(one, token) for token, one in enumerate(voters, 1))
    return AgreementState(owner, group, voters.index(owner) + 1, Snapshot(1, members, int(bool(value)), value))


class StrictBench(Bench):
    """The only sentinel of a strict master. Its leader polls the servers every 50 ms."""

    def __init__(self, replicas: int = 2, **settings: Any) -> None:
        defaults = {"strict": True, "auth_user": STRICT_USER, "auth_pass": "secret", "quorum": 1, "down_after_ms": 200}
        super().__init__(replicas, 0, **defaults | settings)
        self.initial = InSyncSet(1, member(self.server), tuple(map(member, self.replicas)))
        """The agreed value at the start."""

    def start(self, **parameters: int) -> Self:
        """Start, and run until the leader has given its first orders."""
        if self.settings.agreement is None:
            self.settings.agreement = saved_state(ME, [ME], self.initial.encode())
        super().start(tilt_trigger=1 << 30, **parameters)
        self.until(lambda: self.agreement.leading)
        self.go(12)
        return self

    def settled(self) -> Self:
        """Start, and forget the first orders."""
        self.start().env.transactions.clear()
        return self

    @property
    def mode(self) -> StrictMode:
        mode = self.monitor.strict(self.master)
        assert mode is not None
        return mode

    @property
    def agreement(self) -> Agreement:
        return self.monitor.agreements.by_master[self.master]

    @property
    def view(self) -> InSyncSet:
        return self.mode.in_sync

    @property
    def problems(self) -> str:
        """The problems that were reported, one per line."""
        return "\n".join(text.partition("#")[2] for text in self.events["-strict-error"])

    @property
    def blocker(self) -> str:
        return " ".join(self.monitor.health(self.master).blocker or ())

    def steps(self, server: Server | None = None) -> str:
        """Return the orders that a server has run. Those of all servers have the last part of their addresses."""
        found = [
            (next(name for name, sign in STEPS.items() if sign in text), peer)
            for peer, text in self.env.transactions
            if server in (None, peer)
        ]
        return " ".join(name if server else f"{name}:{peer.host.rpartition('.')[2]}" for name, peer in found)

    def skip(self, milliseconds: int) -> None:
        """Let a long time pass without the cost of its polls."""
        self.env.spend(milliseconds)
        self.go(5)

    def recover(self, server: Server) -> list[Value]:
        """Send SENTINEL RECOVER. Return the list that receives the reply."""
        replies: list[Value] = []
        self.mode.recover(server.host, server.port, True, replies.append)
        return replies

    def request_failover(self, coordinated: bool = False) -> list[Value]:
        replies: list[Value] = []
        self.mode.failover(coordinated, True, replies.append)
        return replies


def can_log_in(replica: Server, master: Server) -> bool:
    return master.password_hash == f"#{sha256(replica.settings['masterauth'].encode()).hexdigest()}"


@dataclass(eq=False, repr=False, slots=True)
class Port(Voter):
    """The port of a real sentinel, which passes SENTINEL PAXOS to it."""

    bench: Bench | None = None

    def execute(self, socket: Socket, words: list[str]) -> Value:
        if words[:2] != ["SENTINEL", "PAXOS"]:
            return Voter.execute(self, socket, words)
        assert self.bench is not None
        packets = [word.encode("latin-1") for word in words[4::2]]
        return self.bench.monitor.agreements.receive(words[2], zip(words[3::2], packets, strict=True))


class Group:
    """Sentinels that know each other and share their servers. The first ``voters`` of them have agreed on a value."""

    def __init__(self, count: int = 3, voters: int = 3, replicas: int = 0, **settings: Any) -> None:
        self.benches = [StrictBench(replicas, **{"quorum": 2} | settings) for _ in range(count)]
        first = self.benches[0]
        self.env = first.env
        self.ids = [f"s{number}" * 20 for number in range(count)]
        self.ports = [
            Port(self.env, f"10.0.1.{number}", 26379, self.ids[number], bench=bench)
            for number, bench in enumerate(self.benches)
        ]
        for port, bench in zip(self.ports, self.benches, strict=True):
            bench.env, bench.server, bench.replicas = first.env, first.server, first.replicas
            bench.config.my_id, bench.config.announce_ip = port.runid, port.host
            bench.settings.sentinels = [KnownSentinel(one.host, one.port, one.runid) for one in self.ports]
            if port.runid in self.ids[:voters]:
                bench.settings.agreement = saved_state(port.runid, self.ids[:voters], first.initial.encode())
            port.running = False

    def start(self, *numbers: int, **parameters: int) -> Self:
        """Start these sentinels, or all."""
        for number in numbers or range(len(self.benches)):
            self.ports[number].running = True
            Bench.start(self.benches[number], tilt_trigger=1 << 30, **parameters)
        return self

    def stop(self, number: int) -> None:
        """End a sentinel, which keeps only its saved state."""
        bench = self.benches[number]
        self.ports[number].kill()
        bench.monitor.stop()
        bench.config = bench.file
        bench.settings = bench.config.masters["m"]

    @property
    def running(self) -> list[StrictBench]:
        return [bench for bench, port in zip(self.benches, self.ports, strict=True) if port.running]

    def leader(self) -> int:
        """Run until all running sentinels have the same running leader, and return its number."""

        def agreed() -> bool:
            leaders = {bench.agreement.leader for bench in self.running}
            return len(leaders) == 1 and any(bench.agreement.leading for bench in self.running)

        self.benches[0].until(agreed)
        self.go(15)
        return self.ids.index(self.running[0].agreement.leader)

    def go(self, milliseconds: int) -> None:
        self.env.go(milliseconds)

    def voters(self, number: int) -> list[int]:
        """Return the voters that a sentinel knows."""
        replica = self.benches[number].agreement.replica
        return sorted(self.ids.index(one.addresses["id"]) for one in replica.log.members) if replica else []
