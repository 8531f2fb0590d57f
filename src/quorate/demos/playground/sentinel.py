"""Runs three ``Monitor`` cores, as ``sentinel.server.process`` runs one. Each shares a host with a Redis server.

The reader delivers replication, votes and SLAVEOF. PING, INFO, hellos and the questions whether the master is down are
too many for that, so they arrive at once, unless they wait behind another message of their connection.
"""

from copy import deepcopy
from functools import partial
from itertools import combinations, count
from typing import Final, NamedTuple

from quorate.common.environment import Handler
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.demos.events import EntryState, LogItem, NodeState, Text, phrase, term
from quorate.demos.playground.moves import Verb
from quorate.demos.playground.processes import PORT, Network, Socket, address_of, node_at
from quorate.demos.playground.redis_servers import Described, Redis, Session, commands_in
from quorate.demos.playground.world import CLIENT, Action, Message, Rule, World, facts
from quorate.servers.sentinel.config.model import Address, KnownSentinel, MasterConfig, SentinelConfig
from quorate.servers.sentinel.monitor.instances import NO_FAILOVER, O_DOWN, S_DOWN, WAIT_START, Master
from quorate.servers.sentinel.monitor.monitor import Monitor
from quorate.servers.sentinel.monitor.persistence import SaveCallback
from quorate.servers.sentinel.monitor.services import ProcessCallbacks
from quorate.servers.sentinel.protocol.resp import Value

SERVERS: Final = (1, 2, 3)
SENTINELS: Final = (4, 5, 6)
_HOSTS: Final = (CLIENT, *SERVERS, *SERVERS)
_NAME: Final = "mymaster"
_DOWN_AFTER: Final = 4 * SECOND
_FAILOVER_TIMEOUT: Final = 10 * SECOND
_WAIT_TIMEOUT: Final = 1 * SECOND
_MOVE_MAX: Final = _DOWN_AFTER + 2 * SECOND
"""The time after which a timeout ends its move, even if the sentinel has only exchanged pings."""
_QUIET_MOVES: Final = 4
"""Run ends after this many such moves in a row. They exceed an INFO period and a failover's timeout together."""
_MONITOR: Final = "servers.sentinel.monitor."
_WORLD: Final = "demos.playground.sentinel:Sentinel."

PING = Rule(
    "Each second, a sentinel pings the servers and the other sentinels. Six seconds have brought no news.",
    f"{_MONITOR}heartbeat:Heartbeat._send",
)
SUSPECT = Rule(
    "A sentinel considers a master down when a PING has had no reply for four seconds. That is only its own view.",
    f"{_MONITOR}failure_detector:SdownDetector.check",
)
TRUST = Rule("The master replies again, so it is no longer down.", f"{_MONITOR}failure_detector:SdownDetector.check")
AGREE = Rule(
    "The master is objectively down while a quorum of sentinels considers it down. That allows an election, but "
    "authorizes no failover.",
    f"{_MONITOR}objective_down:OdownDetector.update",
)
STAND = Rule(
    "A candidate begins a new epoch, votes for itself, and asks the others until they reply.",
    f"{_MONITOR}election:Election._start",
)
VOTE = Rule(
    "A sentinel votes at most once in an epoch, and saves its vote first.", f"{_MONITOR}election:Election.request"
)
COUNT = Rule("A candidate needs the votes of a majority of all sentinels.", f"{_MONITOR}election:Election.count")
SELECT = Rule(
    "The elected sentinel promotes the reachable replica with the highest offset. It cannot know what the master has "
    "acknowledged.",
    f"{_MONITOR}replicas.selection:candidates",
)
ABORT = Rule(
    "The election or the failover has failed, and the sentinel will try again.", f"{_MONITOR}failover:Failover.abort"
)
PROMOTED = Rule(
    "The replica is now a master. The sentinel announces that with its epoch, and points the other replicas at it.",
    f"{_MONITOR}failover:Failover.promoted",
)
SWITCH = Rule(
    "A sentinel adopts the master that has the highest epoch.", f"{_MONITOR}hello_handler:HelloHandler.process"
)
REPOINT = Rule(
    "A sentinel tells a server to follow the master that it knows. That server then discards its own data.",
    f"{_MONITOR}replicaof:follow",
)
RESTART = Rule("A sentinel restarts with its saved epoch and master.", f"{_MONITOR}monitor:Monitor.start")
ACCEPT = Rule("A master responds at once, and sends the write to its replicas afterwards.", f"{_WORLD}_write")
ACCEPT_AND_WAIT = Rule("With WAIT, the client also waits until enough replicas have the write.", f"{_WORLD}_write")
REPLICATE = Rule("The replica applies the write, and reports its offset.", f"{_WORLD}_replicate")
CONFIRM = Rule("The master notes the replica's offset, which may end a WAIT.", f"{_WORLD}_replicate")
RESYNC = Rule("A replica that connects takes over its master's data, whatever it had before.", f"{_WORLD}_replicate")
GIVE_UP = Rule("WAIT has timed out. It undoes nothing, so the write may or may not survive.", f"{_WORLD}_end_waits")

_RULES_OF_EVENTS: Final = (
    ("+promoted-slave", PROMOTED),
    ("+selected-slave", SELECT),
    ("-failover-abort", ABORT),
    ("+try-failover", STAND),
    ("+switch-master", SWITCH),
    ("+odown", AGREE),
    ("+sdown master", SUSPECT),
    ("-odown", AGREE),
    ("-sdown master", TRUST),
)
"""The events that end a move. If there are several, the first of this list explains it."""


class _Stream(NamedTuple):
    """A message between a master and its replica. ``data`` is the whole data after it."""

    command: str
    data: tuple[str, ...] = ()


class _Result(NamedTuple):
    name: str
    is_acknowledged: bool


class Sentinel(World):
    """A client and three hosts. Redis server N and sentinel N + 3 run on host N.

    Attributes:
        waits: The number of replicas for which each write has waited.
        results: Whether each write that has a response was acknowledged.
        missing: The writes that the master with the highest epoch has lacked after their response.
        leaders: The sentinels that were elected in each epoch.
        lacked_majority: Whether a sentinel has reached its quorum while it reached no other sentinel.
    """

    names = ("client", "redis/1", "redis/2", "redis/3", "sentinel/1", "sentinel/2", "sentinel/3")
    disks = SERVERS
    message_verbs = (Verb.DELIVER, Verb.DROP)

    def __init__(self) -> None:
        super().__init__()
        self.clocks = [SECOND] * len(self.names)  # For a monitor, 0 means never.
        self.waits: dict[str, int] = {}
        self.results: dict[str, bool] = {}
        self.missing: set[str] = set()
        self.leaders: dict[int, set[int]] = {}
        self.lacked_majority = False
        self._wait = 0
        self._events: list[str] = []
        self._quiet = 0
        self._move_ends: list[int] = []
        self._link_numbers = count(1)
        self._redis = {node: Redis(node, None if node == 1 else 1) for node in SERVERS}
        self._network = Network(self.reaches, self._accept, self._holds)
        self._saved = {node: _configuration(node) for node in SENTINELS}
        self._monitors: dict[int, Monitor] = {}
        for node in SENTINELS:
            self._start(node)
        self._reconcile()
        while self.flight:
            self._receive(self.flight.pop(0))
        self._network.settle()
        self.sent = []

    @property
    def masters(self) -> list[int]:
        """The servers that take writes."""
        return [node for node in SERVERS if self._takes_writes(node)]

    @property
    def lost(self) -> set[str]:
        return {name for name in self.missing if self.results[name]}

    def _view(self, node: int) -> Master:
        return self._monitors[node].masters[_NAME]

    # ---- The hosts

    def links(self) -> list[tuple[int, ...]]:
        return list(combinations(SERVERS, 2))

    def _link(self, one: int, other: int) -> tuple[int, ...]:
        return super()._link(_HOSTS[one], _HOSTS[other])

    def end_name(self, end: int) -> Text:
        return phrase("host {number}", number=end)

    def actions(self, node: int) -> dict[int, Action]:
        if node != CLIENT:
            return {}
        found = {
            replicas: Action(_wait_text(replicas), partial(self._set_wait, replicas))
            for replicas in range(len(SERVERS))
            if replicas != self._wait
        }
        quorum = 3 - self._saved[SENTINELS[0]].masters[_NAME].quorum
        return found | {
            3: Action(phrase("Set {setting}", setting=f"quorum={quorum}"), partial(self._set_quorum, quorum))
        }

    def _set_wait(self, replicas: int) -> None:
        self._wait = replicas
        self._step("event", phrase("Now uses {setting}", setting=_wait_text(replicas)), CLIENT)

    def _set_quorum(self, quorum: int) -> None:
        for node in SENTINELS:
            self._saved[node].masters[_NAME].quorum = self._view(node).config.quorum = quorum
        self._step("event", phrase("All sentinels now have a quorum of {quorum}", quorum=quorum))

    # ---- Redis

    def _takes_writes(self, node: int) -> bool:
        return node in SERVERS and node not in self.down and self._redis[node].master is None

    def _write(self, node: int, name: str) -> Rule:
        server = self._redis[node]
        server.data.append(name)
        self.waits[name] = self._wait
        server.waiting[name] = len(server.data), self._wait
        self._end_waits(node)
        for replica in server.replicas:
            self._stream(node, replica, term(f"SET {name}"), _Stream("SET", tuple(server.data)))
        return ACCEPT_AND_WAIT if self._wait else ACCEPT

    def _end_waits(self, node: int, *, gives_up: bool = False) -> None:
        server = self._redis[node]
        for name, (offset, needed) in list(server.waiting.items()):
            have = sum(each >= offset for each in server.replicas.values())
            if have >= needed or gives_up:
                del server.waiting[name]
                if have >= needed:
                    text = "OK: write {name} is acknowledged"
                else:
                    text = "WAIT: only {have} of {needed} replicas have confirmed write {name}"
                described = phrase(text, name=name, have=have, needed=needed)
                self._send(Message(node, CLIENT, described, _Result(name, have >= needed)))

    def _stream(self, sender: int, receiver: int, text: Text, body: _Stream) -> None:
        link = self._redis[sender].link or self._redis[receiver].link
        self._send(Message(sender, receiver, text, body, link))

    def _replicate(self, sender: int, node: int, message: _Stream) -> Rule:
        server = self._redis[node]
        if message.command == "PSYNC":
            server.replicas[sender] = 0
            described = phrase("FULLRESYNC: my data is [{listed}]", listed=", ".join(server.data))
            self._stream(node, sender, described, _Stream("FULLRESYNC", tuple(server.data)))
            return RESYNC
        if message.command == "ACK":
            server.replicas[sender] = len(message.data)
            self._end_waits(node)
            return CONFIRM
        server.data, server.is_synced = list(message.data), True
        described = phrase("ACK: my offset is {offset}", offset=len(server.data))
        self._stream(node, sender, described, _Stream("ACK", message.data))
        return REPLICATE if message.command == "SET" else RESYNC

    def _detach(self, replica: Redis) -> None:
        if replica.link:
            self._discard(lambda message: message.connection == replica.link)
            for server in self._redis.values():
                server.replicas.pop(replica.node, None)
            replica.link, replica.is_synced = 0, False

    def _reconcile(self) -> None:
        """Connect each replica that reaches its master, and disconnect the others."""
        for node, server in self._redis.items():
            if server.master is None or not (self.reaches(node, server.master) and self._takes_writes(server.master)):
                self._detach(server)
            elif not server.link:
                server.link = next(self._link_numbers)
                self._stream(node, server.master, phrase("PSYNC: send me your data"), _Stream("PSYNC"))

    def _execute_in_redis(self, node: int, session: Session, command: list[str]) -> Value:
        server = self._redis[node]
        match command:
            case ["PING"]:
                return "PONG"
            case ["INFO"]:
                return server.info()
            case ["PUBLISH", channel, payload]:
                return server.publish(channel, payload)
            case ["SUBSCRIBE", channel]:
                session.is_subscribed = True
                server.subscribers.append(session)
                return [b"subscribe", channel.encode(), 1]
            case ["SLAVEOF", host, _] if (master := None if host == "NO" else node_at(host)) != server.master:
                self._end_waits(node, gives_up=True)
                self._detach(server)
                server.master = master
                self._reconcile()
        return "OK"

    # ---- The sentinels

    def _accept(self, node: int) -> Handler:
        return Session(partial(self._execute_in_redis if node in SERVERS else self._execute_in_sentinel, node))

    def _execute_in_sentinel(self, node: int, session: Session, command: list[str]) -> Value:
        match command:
            case ["PING"]:
                return "PONG"
            case ["INFO", _]:
                return b"# Server\r\nquorate_version:playground"
            case ["PUBLISH", _, payload]:
                self._monitors[node].hello(payload.encode())
                return 1
            case ["SENTINEL", _, host, port, epoch, candidate]:
                reply: list[Value] = []

                def replied(
                    down: int, leader: str, leader_epoch: int
                ) -> None:  # A save ends at once, so this does too.
                    reply.extend((down, leader.encode(), leader_epoch))
                    if candidate != "*":
                        choice = term("none" if leader == "*" else self.names[int(leader[0])])
                        session.text = phrase("My vote in epoch {epoch}: {choice}", epoch=leader_epoch, choice=choice)

                self._monitors[node].is_master_down(host, int(port), int(epoch), candidate, replied)
                return reply
        return "OK"

    def _holds(self, socket: Socket, data: bytes) -> bool:
        """Turn a vote request, its reply or SLAVEOF into a message."""
        if isinstance(data, Described):
            described = data.text
        elif b"SLAVEOF" in data:
            host = next(command[1] for command in commands_in(data) if command[0] == "SLAVEOF")
            if host == "NO":
                described = phrase("SLAVEOF NO ONE: become a master")
            else:
                described = phrase("SLAVEOF: follow {master}", master=self.names[node_at(host)])
        elif b"is-master-down-by-addr" in data and (request := commands_in(data)[0])[-1] != "*":
            described = phrase("Vote for me in epoch {epoch}", epoch=request[-2])
        else:
            return False
        self._send(Message(socket.node, socket.other.node, described, socket))
        return self.reaches(socket.node, socket.other.node)

    def _publish(self, node: int, event: str, text: str, level: int) -> None:
        self._events.append(f"{event} {text}")
        if event == "+elected-leader":
            self.leaders.setdefault(self._view(node).failover_epoch, set()).add(node)
        elif event == "+odown":
            self.lacked_majority |= not any(self.reaches(node, each) for each in SENTINELS if each != node)

    def _settle(self) -> Rule | None:
        """Let the sentinels react, and return the rule of the most important thing that they have done."""
        self._network.settle()
        if not self._events:
            return None
        events, self._events = self._events, []
        return next((rule for start, rule in _RULES_OF_EVENTS if any(each.startswith(start) for each in events)), None)

    def _receive(self, message: Message) -> Rule | None:
        body = message.body
        if isinstance(body, _Result):
            self.results[body.name] = body.is_acknowledged
            return None
        if isinstance(body, _Stream):
            return self._replicate(message.sender, message.receiver, body)
        assert isinstance(body, Socket)
        is_vote_request = b"is-master-down-by-addr" in body.unsent[0]
        body.release()
        rule = self._settle()
        return VOTE if is_vote_request else rule or (REPOINT if message.receiver in SERVERS else COUNT)

    # ---- Time and faults

    def _deadline(self, node: int) -> int | None:
        if node in SERVERS:
            return self.clocks[node] + _WAIT_TIMEOUT if self._redis[node].waiting else None
        return self._network.processes[node].deadline()

    def _on_timeout(self, *nodes: int) -> Rule | None:
        self._move_ends = [clock + _MOVE_MAX for clock in self.clocks]
        waiting = [node for node in nodes if node in self.masters and self._redis[node].waiting]
        return super()._on_timeout(*waiting[:1] or nodes)

    def _tick(self, node: int) -> Rule | None:
        if node in SERVERS:
            self._end_waits(node, gives_up=True)
            return GIVE_UP
        if rule := self._settle():
            return rule
        if self.sent:
            return REPOINT if self.sent[0].receiver in SERVERS else STAND
        return PING if self.clocks[node] >= self._move_ends[node] else None

    def _is_idle(self) -> bool:
        if any(self._redis[node].waiting for node in self.masters):
            return False
        return self._quiet >= _QUIET_MOVES or all(self._is_content(node) for node in SENTINELS if node not in self.down)

    def _is_content(self, node: int) -> bool:
        """Return whether a sentinel reaches its master, and all that it reaches agree with it."""
        view = self._view(node)
        master = node_at(view.current.host)
        return (
            not view.flags & S_DOWN
            and view.failover_state == NO_FAILOVER
            and self.reaches(node, master)
            and all(
                (self._redis[each].master or each) == master
                if each in SERVERS
                else self._view(each).config_epoch == view.config_epoch
                for each in self.servers
                if self.reaches(node, each)
            )
        )

    def _crash(self, node: int) -> None:
        self._network.kill(node)
        self._network.reset(lambda end, remote: remote == node and self._link(end, remote) not in self.cuts)
        if node in SERVERS:
            self._redis[node].waiting.clear()
            self._redis[node].subscribers.clear()

    def _start(self, node: int) -> Rule | None:
        if node in SERVERS:
            self._redis[node].starts += 1
            return None

        def save(done: SaveCallback) -> None:
            self._saved[node] = deepcopy(config)
            done(None)

        def unused(*arguments: object, **named: object) -> None:
            raise AssertionError("the playground has no host names, scripts or simulated failures")

        config = deepcopy(self._saved[node])
        callbacks = ProcessCallbacks(save, unused, partial(self._publish, node), unused, unused)
        self._monitors[node] = Monitor(self._network.start(node, lambda: self.clocks[node]), config, callbacks)
        self._monitors[node].start()
        return RESTART

    def _erase(self, node: int) -> None:
        self._redis[node].data.clear()

    def _lose(self, message: Message) -> None:
        """End the message's connection, because TCP loses no data in the middle of one."""
        if isinstance(message.body, Socket):
            self._network.disconnect(message.body)
        for server in self._redis.values():
            if server.link == message.connection:
                self._detach(server)

    def _repair(self, one: int, other: int) -> None:
        self._network.reset(lambda end, remote: self._link(end, remote) == (one, other))

    def _check(self) -> Text | None:
        self._settle()
        self._discard(lambda message: isinstance(message.body, Socket) and not message.body.is_open)
        self._reconcile()
        self._quiet = self._quiet + 1 if self.rule is PING else 0
        newest = max(map(self._view, SENTINELS), key=lambda view: view.config_epoch)
        if (master := node_at(newest.current.host)) in self.masters:
            self.missing |= set(self.results).difference(self._redis[master].data)
        if not self.lost:
            return None
        return phrase(
            "Write {name} was acknowledged, but the sentinels' master lacked it afterwards.", name=min(self.lost)
        )

    # ---- The page

    def state(self, node: int) -> NodeState:
        name = self.names[node]
        if node == CLIENT:
            states: dict[bool, EntryState] = {True: "committed", False: "pending"}
            log = [LogItem(each, states[self.results.get(each, False)]) for each in self.writes]
            return NodeState(name, facts=facts({"writes with": _wait_text(self._wait)}), log=log)
        if node in SERVERS:
            server = self._redis[node]
            return NodeState(
                name,
                term("master" if server.master is None else "replica"),
                node in self.masters,
                facts=facts({"follows": self.names[server.master] if server.master else "none"}),
                log=[LogItem(each, "committed" if self.results.get(each) else "pending") for each in server.data],
            )
        view = self._view(node)
        health = "objectively down" if view.flags & O_DOWN else "subjectively down" if view.flags & S_DOWN else "ok"
        roles = {NO_FAILOVER: "sentinel", WAIT_START: "candidate"}
        known = {
            "master": self.names[node_at(view.current.host)],
            "its state": health,
            "epoch": self._monitors[node].config.current_epoch,
            "quorum": view.config.quorum,
        }
        return NodeState(name, term(roles.get(view.failover_state, "elected")), facts=facts(known))


def _wait_text(replicas: int) -> Text:
    return term(f"WAIT {replicas}" if replicas else "no WAIT")


def _configuration(node: int) -> SentinelConfig:
    """Return a sentinel's first configuration. Without safeguards, it loses the same writes as Redis Sentinel."""
    master = MasterConfig(
        _NAME,
        address_of(1),
        PORT,
        quorum=2,
        down_after_ms=_DOWN_AFTER // MILLISECOND,
        failover_timeout_ms=_FAILOVER_TIMEOUT // MILLISECOND,
        replicas=[Address(address_of(each), PORT) for each in SERVERS[1:]],
        sentinels=[KnownSentinel(address_of(each), PORT, str(each) * 40) for each in SENTINELS],
    )
    return SentinelConfig(port=PORT, my_id=str(node) * 40, safeguards=False, masters={_NAME: master})
