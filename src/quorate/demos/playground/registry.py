"""Registers two instances in ZooKeeper and in Eureka. One link joins two sites, and each registry has servers in both.

ZooKeeper is the ``Zab`` playground with a ``SessionTracker``, and Eureka is two ``EurekaServer``. The messages between
the servers arrive at once. ZooKeeper's majority is in site 2, so its leader never changes.
"""

from functools import partial
from itertools import count
from typing import Final, NamedTuple

from quorate.common.net.backlog import Backlog
from quorate.common.net.http.server import HttpServer
from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.demos.events import NodeState, Text, phrase, term
from quorate.demos.playground.moves import Move, Verb
from quorate.demos.playground.processes import PORT, Network, address_of
from quorate.demos.playground.world import CLIENT, Action, Message, Rule, World, facts
from quorate.demos.playground.zab import Zab
from quorate.servers.eureka.instance_info import DATA_CENTER_CLASS
from quorate.servers.eureka.operations import NOT_FOUND
from quorate.servers.eureka.server import EurekaServer
from quorate.servers.eureka.settings import EurekaSettings, Peer
from quorate.servers.eureka.timings import (
    EVICTION_INTERVAL,
    LEASE_DURATION,
    PEER_TIMEOUT,
    RENEWAL_INTERVAL,
    RETRY_DELAY,
)
from quorate.servers.zookeeper.server.session_tracker import SessionTracker

MEMBERS: Final = (1, 2, 3)
EUREKAS: Final = (4, 5)
INSTANCES: Final = (6, 7)
_SITES: Final = (0, 1, 2, 2, 1, 2, 1, 2)
"""The site of each node. The caller can ask in both."""
_LINK: Final = (1, 2)
_LEADER: Final = 3
_APP: Final = "CART"
_TICK: Final = 2 * SECOND
_SESSION_TIMEOUT: Final = 40 * SECOND
_MOVE: Final = PEER_TIMEOUT + 2 * RETRY_DELAY
"""The time that a fault takes, in which Eureka's servers replicate what they can."""
_EUREKA: Final = "servers.eureka."
_ZAB: Final = "servers.consensus.zab."

SPLIT = Rule(
    "zookeeper/1 has lost its leader, and stops serving. Each Eureka server goes on with what it knows.",
    f"{_ZAB}peer:Peer._settle",
)
REJOIN = Rule(
    "zookeeper/1 takes over the leader's history before it serves again. Eureka's servers only send the operations "
    "that have not expired.",
    f"{_EUREKA}replication_queue:ReplicationQueue.put_back",
)
REGISTER = Rule(
    "An instance registers in its own site. ZooKeeper needs a majority for that. Eureka responds first, and tells its "
    "peer afterwards.",
    f"{_EUREKA}operations:Operations.register",
)
CANCEL = Rule(
    "An instance that shuts down closes its ZooKeeper session if it can, and cancels its Eureka lease.",
    f"{_EUREKA}operations:Operations.cancel",
)
LOOK_UP = Rule(
    "A server responds from its own copy. A ZooKeeper member does so only while it has a leader.",
    "demos.playground.registry:Registry._listed",
)
RENEW = Rule(
    "The instances renew their sessions and leases. A heartbeat also repairs a registration that a Eureka peer has "
    "missed.",
    f"{_EUREKA}peers:_PeerNode._read_outcomes",
)
EXPIRE = Rule(
    "ZooKeeper's leader has not heard from a session for 40 seconds. It ends the session, which removes the instance.",
    "servers.zookeeper.server.session_tracker:SessionTracker.expired",
)
PRESERVE = Rule(
    "A Eureka server misses too many heartbeats, so it suspects the network and keeps the expired lease.",
    f"{_EUREKA}self_preservation:SelfPreservation.allows_eviction",
)


class _Ensemble(Zab):
    """Three members whose entries open and close sessions, such as "+3" and "-3"."""

    def run(self, *moves: Move) -> None:
        for move in moves:
            self.play(move)
        while following := self.next_move():
            self.play(following)

    def split(self) -> None:
        self.run(Move(Verb.CUT, (1, 2)), Move(Verb.CUT, (1, 3)))
        while self.serves(1):
            self.run(Move(Verb.TIMEOUT, (1,)))

    def heal(self) -> None:
        self.run(Move(Verb.REPAIR, (1, 2)), Move(Verb.REPAIR, (1, 3)))

    def serves(self, node: int) -> bool:
        return self._peers[node].leading or self._peers[node].following

    def commit(self, entry: str) -> None:
        self._peers[_LEADER].propose(entry.encode())
        self._drain(_LEADER)
        self.run()

    def sessions(self, node: int) -> set[int]:
        applied = {int(entry.payload) for entry in self._applied[node]}
        return {session for session in applied if session > 0 and -session not in applied}

    def _check(self) -> None:
        """Do nothing, because this ensemble has no client."""


class _Answer(NamedTuple):
    instances: set[int] | None
    """None is a refusal."""
    is_stale: bool
    """Whether the site's Eureka server had missed a registration or a cancellation in the other site."""


class Registry(World):
    """A caller, three ZooKeeper members, two Eureka servers and two instances, all on one clock.

    Attributes:
        answers: The last response of each registry to the caller, by the registry's name.
        disagreeing: The registries whose servers have given different lists at some time.
    """

    names = ("caller", "zookeeper/1", "zookeeper/2", "zookeeper/3", "eureka/1", "eureka/2", "cart/1", "cart/2")
    disks = ()
    lower_row = (*MEMBERS, *EUREKAS)
    message_verbs = (Verb.DELIVER,)

    def __init__(self) -> None:
        super().__init__()
        self.answers: dict[str, _Answer] = {}
        self.disagreeing: set[str] = set()
        self._now = 0
        self._renew_at = RENEWAL_INTERVAL
        self._stopped_at: dict[int, int] = {}
        self._ensemble = _Ensemble()
        self._ensemble.run()
        self._tracker = SessionTracker(_TICK // MILLISECOND)
        self._session_numbers = count(1)
        self._owners: dict[int, int] = {}
        """The instance of each session."""
        self._sessions: dict[int, int] = {}
        """The session that each running instance believes to have."""
        self._started_ms: dict[int, int] = {}
        self._http: dict[int, HttpServer] = {}
        self._eureka: dict[int, EurekaServer] = {}
        self._network = Network(self.reaches, lambda node: self._http[node].accept())
        for node, peer in zip(EUREKAS, reversed(EUREKAS), strict=True):
            env = self._network.start(node, lambda: self._now)
            server = self._eureka[node] = EurekaServer(env, EurekaSettings(), Backlog(env))
            self._http[node] = HttpServer(env, server.route)
            server.peers.update({Peer(address_of(peer), PORT, "/eureka/"): env})
            server.start()
        self._pass(_MOVE)
        for node in INSTANCES:
            self._start(node)

    @property
    def running(self) -> set[int]:
        return set(INSTANCES) - self.down

    @property
    def is_refused_and_stale(self) -> bool:
        """Whether the last lookup has got a refusal from ZooKeeper, and a stale list from Eureka."""
        match self.answers:
            case {"ZooKeeper": _Answer(instances=None), "Eureka": _Answer(is_stale=True)}:
                return True
        return False

    @property
    def missed_cancellations(self) -> set[int]:
        """The instances that only the Eureka server of the other site still lists."""
        return {node for node in INSTANCES if self._sites_listing(node) == {3 - _SITES[node]}}

    @property
    def unlisted(self) -> set[int]:
        """The running instances whose session has expired."""
        return {node for node, session in self._sessions.items() if session not in self._tracker}

    @property
    def preserved(self) -> set[int]:
        """The instances that Eureka lists, although they stopped so long ago that it would have evicted them."""
        limit = 2 * LEASE_DURATION + EVICTION_INTERVAL
        return {node for node in self.down if self._sites_listing(node) and self._now - self._stopped_at[node] >= limit}

    def _agrees(self, servers: tuple[int, ...]) -> bool:
        """Return whether those of these servers that respond give the same list."""
        return len({frozenset(listed) for listed in map(self._listed, servers) if listed is not None}) == 1

    def _sites_listing(self, instance: int) -> set[int]:
        """Return the sites whose Eureka server lists an instance."""
        return {_SITES[server] for server in EUREKAS if instance in (self._listed(server) or ())}

    def _listed(self, node: int) -> set[int] | None:
        """Return the instances that a server lists, or None if it refuses."""
        if node in EUREKAS:
            return {self.names.index(name) for _, name in self._eureka[node].leases.instances}
        if not self._ensemble.serves(node):
            return None
        return {self._owners[session] for session in self._ensemble.sessions(node)}

    # ---- The sites

    def links(self) -> list[tuple[int, ...]]:
        return [_LINK]

    def _link(self, one: int, other: int) -> tuple[int, ...]:
        return super()._link(_SITES[one], _SITES[other])

    def end_name(self, end: int) -> Text:
        return phrase("site {number}", number=end)

    def _on_cut(self, one: int, other: int) -> Rule:
        super()._on_cut(one, other)
        self._ensemble.split()
        self._pass(_MOVE)
        return SPLIT

    def _repair(self, one: int, other: int) -> Rule:
        self._network.reset(lambda end, remote: True)
        self._ensemble.heal()
        self._pass(_MOVE)
        return REJOIN

    # ---- The instances

    def _can_crash(self, node: int) -> bool:
        return node in INSTANCES

    def _crash(self, node: int) -> None:
        self._stopped_at[node] = self._now
        self._sessions.pop(node, None)

    def _start(self, node: int) -> Rule:
        self._started_ms[node] = self._now // MILLISECOND
        self._register(node)
        self._pass(_MOVE)
        return REGISTER

    def _server_of(self, node: int) -> EurekaServer:
        return self._eureka[EUREKAS[_SITES[node] - 1]]

    def _register(self, node: int) -> None:
        fields = {
            "app": _APP,
            "instanceId": self.names[node],
            "hostName": address_of(node),
            "ipAddr": address_of(node),
            "dataCenterInfo": {"@class": DATA_CENTER_CLASS, "name": "MyOwn"},
            "lastDirtyTimestamp": self._started_ms[node],
        }
        self._server_of(node).peers.operations.register(_APP, fields, replicated=False)

    def _shut_down(self, node: int) -> Rule:
        self._step("event", phrase("Shuts down cleanly"), node)
        if self._ensemble.serves(_SITES[node]) and self._sessions.get(node, 0) in self._tracker:
            self._close(self._sessions[node])
        self._server_of(node).peers.operations.cancel((_APP, self.names[node]), replicated=False)
        self.down.add(node)
        self._crash(node)
        self._pass(_MOVE)
        return CANCEL

    def _close(self, session: int) -> None:
        self._tracker.remove(session)
        self._ensemble.commit(f"-{session}")

    # ---- Time

    def _pass(self, duration: int) -> bool:
        """Let time pass, and return whether a ZooKeeper session has expired."""
        end, has_expired = self._now + duration, False
        while self._now < end:
            self._keep_sessions()
            self._network.settle()
            self._now = min(end, self._renew_at, *(each.deadline() for each in self._network.processes.values()))
            for session in self._tracker.expired(self._now):
                self._close(session)
                has_expired = True
            if self._now == self._renew_at:
                self._renew_at += RENEWAL_INTERVAL
                self._renew_leases()
        self._network.settle()
        return has_expired

    def _keep_sessions(self) -> None:
        """Let each instance whose member serves ping it. As with Curator, one without a session registers anew."""
        timeout = _SESSION_TIMEOUT // MILLISECOND
        for node in sorted(self.running & set(self._started_ms)):
            is_served = self._ensemble.serves(_SITES[node])
            if is_served and not self._tracker.touch(self._sessions.get(node, 0), timeout, self._now):
                session = self._sessions[node] = next(self._session_numbers)
                self._owners[session] = node
                self._tracker.add(session, timeout, self._now)
                self._ensemble.commit(f"+{session}")

    def _renew_leases(self) -> None:
        for node in sorted(self.running):
            operations = self._server_of(node).peers.operations
            if operations.renew((_APP, self.names[node]), self._started_ms[node], replicated=False) == NOT_FOUND:
                self._register(node)

    def _wait(self) -> Rule:
        self._step("event", phrase("A minute passes"))
        return EXPIRE if self._pass(MINUTE) else PRESERVE if self.preserved else RENEW

    # ---- The caller

    def actions(self, node: int) -> dict[int, Action]:
        if node in INSTANCES:
            return {0: Action(phrase("Shut down"), partial(self._shut_down, node))}
        if node != CLIENT:
            return {}
        found = {0: Action(phrase("Wait a minute"), self._wait)}
        for site in () if self.flight else _LINK:
            found[site] = Action(phrase("Look up in site {site}", site=site), partial(self._look_up, site))
        return found

    def _look_up(self, site: int) -> Rule:
        self._step("event", phrase("Asks both registries in site {site} for the instances", site=site), CLIENT)
        self.answers.clear()
        is_stale = any(len(self._sites_listing(node)) == 1 for node in INSTANCES if _SITES[node] != site)
        for node in (site, EUREKAS[site - 1]):
            answer = _Answer(self._listed(node), is_stale)
            self._send(
                Message(node, CLIENT, phrase("Instances: {listed}", listed=self._text(answer.instances)), answer)
            )
        return LOOK_UP

    def _receive(self, message: Message) -> None:
        assert isinstance(message.body, _Answer)
        self.answers["Eureka" if message.sender in EUREKAS else "ZooKeeper"] = message.body

    def _check(self) -> Text | None:
        found = {name for name, servers in (("ZooKeeper", MEMBERS), ("Eureka", EUREKAS)) if not self._agrees(servers)}
        self.disagreeing |= found
        return phrase("Two servers of {registry} have given different lists.", registry=min(found)) if found else None

    # ---- The page

    def _text(self, instances: set[int] | None) -> Text:
        if instances is None:
            return term("refused")
        return term(", ".join(self.names[node] for node in sorted(instances)) or "none")

    def state(self, node: int) -> NodeState:
        name = self.names[node]
        if node == CLIENT:
            known: dict[str, object] = {"ZooKeeper": "–", "Eureka": "–"}
            known |= {registry: self._text(answer.instances) for registry, answer in self.answers.items()}
            return NodeState(name, facts=facts(known))
        known = {"site": _SITES[node]}
        if node not in INSTANCES:
            known["lists"] = self._text(self._listed(node))
        role = self._ensemble.state(node).role if node in MEMBERS else None
        return NodeState(name, role, node == _LEADER, facts=facts(known))
