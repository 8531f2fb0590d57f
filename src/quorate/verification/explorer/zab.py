"""The state space of a Zab ensemble: all orders of deliveries, writes, crashes and link failures, within bounds.

A state consists of the members (:mod:`.zab_node`, the production cores), the messages in flight, the history variables
of the invariants, and the used part of each bound. A step is one event at one member, with all its immediate
consequences. Deliveries on one link are ordered, and everything else can happen in any order.

A link is a learner's connection to a leader. It ends when a member closes it or crashes, or spontaneously
(``disconnects``). Each side sees the end at its own time, after receiving all, some or none of the messages in flight.

An oracle elects the leader, as in the published protocol specification. Any looking quorum can elect any looking
member, regardless of their histories, and others can join it. The discovery phase must handle that. With ``elections``,
the members run their own fast leader election over separate channels.

With ``reconfigs``, leaders also change the voters. The oracle then elects a member by a quorum of that member's own
active configuration, however outdated it is. Real votes spread the active configuration and may be of any age, so any
member can hear of any configuration that was ever active, at any time.

Member states, messages, network states and history variables are interned as numbers. A state is a tuple of about seven
such numbers, so states are compared exactly. The real core computes the effect of an event on a member state once, and
the result is cached.
"""

import pickle
from collections.abc import Callable, Hashable
from typing import Any, Final

from quorate.consensus.zab.messages import Message
from quorate.errors import QuorateError, UsageError
from quorate.verification.explorer.zab_invariants import HistoryVariables, first_violation
from quorate.verification.explorer.zab_node import DOWN, LEADING, LOOKING, NodeView, ZabNode, configuration_of

CLOSE: Final = 0
"""The last item of a queue whose sender has closed the link."""
GONE: Final = (-1,)
"""The value of a queue whose receiver is gone, or will never read."""

MEMBERS_MAX: Final = 7
BOUND_MAX: Final = 255

Queue = tuple[int, ...]
Link = tuple[int, Queue, Queue]
"""A link, as ``(number, messages to the leader, messages to the learner)``.

A positive number denotes an election channel, which is ``(number, queue, GONE)``.
"""
Net = tuple[Link, ...]
World = tuple[int, ...]
"""The numbers of each member's state, the history variables, the network and the used bounds.

An extra 1 at the end means that a core raised an error.
"""
Event = tuple[Any, ...]
Action = tuple[Any, ...]
"""An action's name and its location. See ``ZabSpace.successors``."""

CRASHES, DISCONNECTS, ELECTIONS, RECONFIGS = 0, 8, 16, 24
"""The bit offset of each counter in the number of the used bounds."""


class Bounds:
    """The limits of an exploration."""

    __slots__ = (
        "crashes", "disconnects", "elections", "epochs", "established", "members", "reconfigs", "transactions",
        "voters", "window",
    )  # fmt: skip

    def __init__(
        self,
        members: int = 3,
        *,
        transactions: int = 1,
        crashes: int = 0,
        disconnects: int = 0,
        epochs: int = 2,
        window: int = 500,
        elections: bool = False,
        voters: tuple[int, ...] | None = None,
        reconfigs: tuple[tuple[int, ...], ...] = (),
        established: bool = False,
    ) -> None:
        """Validate the limits.

        Args:
            members: The number of members, with or without a vote. Their sids start at 1.
            transactions: The limit on proposals other than reconfigs.
            crashes: The limit on crashes.
            disconnects: The limit on link failures and leader timeouts.
            epochs: The limit on elections of a leader. A handover after a reconfig counts as one.
            window: The committed entries that a member keeps for learners. Beyond them, it sends a snapshot.
            elections: True to run fast leader election instead of the oracle.
            voters: The sids that vote at the start, or None for all. The other members follow without a vote.
            reconfigs: The voters after each reconfig. Each is proposed at most once, in this order.
            established: True to start when all members follow the first voter in epoch 1. This needs the oracle.

        Raises:
            UsageError: A limit is out of range, a list of voters is invalid, or the options conflict.
        """
        for name, value, least, most in (
            ("members", members, 1, MEMBERS_MAX),
            ("transactions", transactions, 0, BOUND_MAX),
            ("crashes", crashes, 0, BOUND_MAX),
            ("disconnects", disconnects, 0, BOUND_MAX),
            ("epochs", epochs, 1, BOUND_MAX),
            ("reconfigs", len(reconfigs), 0, BOUND_MAX),
        ):
            if not least <= value <= most:
                raise UsageError(f"the number of {name} must be from {least} to {most}, not {value}")
        everyone = tuple(range(1, members + 1))
        self.voters = everyone if voters is None else voters
        self.reconfigs = reconfigs
        for sids in (self.voters, *reconfigs):
            if not sids or len(set(sids) & set(everyone)) != len(sids):
                raise UsageError(f"the voters must be different members from 1 to {members}, not {list(sids)}")
        if established and elections:
            raise UsageError("--established lets the oracle elect the first leader, so it cannot have --elections")
        self.established = established
        self.members = members
        self.transactions = transactions
        self.crashes = crashes
        self.disconnects = disconnects
        self.epochs = epochs
        self.window = window
        self.elections = elections


class Effect:
    """The effect of an event on a member: its new state, the messages that it sends and the links that it closes."""

    __slots__ = ("closes", "error", "node", "sends")

    def __init__(self, node: int, sends: tuple[tuple[int, Queue], ...], closes: tuple[int, ...], error: str) -> None:
        self.node = node
        self.sends = sends
        self.closes = closes
        self.error = error


class _Step:
    """A mutable state, used while one transition is computed."""

    __slots__ = ("error", "net", "nodes", "record", "spent")

    def __init__(
        self, nodes: list[int], record: HistoryVariables, net: dict[int, tuple[Queue, Queue]], spent: int
    ) -> None:
        self.nodes = nodes
        self.record = record
        self.net = net
        self.spent = spent
        self.error = ""


class ZabSpace:
    """The ``explorer.Space`` of a Zab ensemble, over ``World`` and ``Action``."""

    def __init__(self, bounds: Bounds) -> None:
        self.bounds = bounds
        self.count = bounds.members
        self.sids = tuple(range(1, bounds.members + 1))
        self.messages: list[Message] = [Message()]
        """The messages by number. Number 0 is CLOSE."""
        self.nets: list[Net] = []
        self.records: list[HistoryVariables] = []
        self.views: list[NodeView] = []
        """The view of each member state, by number."""
        self.local_steps = 0
        """The number of times that a core was actually run."""
        self._frozen: list[bytes] = []
        self._nodes: dict[Hashable, int] = {}
        self._facts: dict[Hashable, int] = {}
        self._facts_of: list[int] = []
        self._message_numbers: dict[Message, int] = {}
        self._net_numbers: dict[Net, int] = {}
        self._record_numbers: dict[Hashable, int] = {}
        self._effects: dict[tuple[int, Event], Effect] = {}
        self._errors: dict[World, str] = {}
        self._verdicts: dict[tuple[int, ...], str] = {}
        self._start = self._first()

    # ---- Space

    def initial(self) -> list[World]:
        state = self._start
        while self.bounds.established:
            # Members come first among the successors, so all of them join the first leader before any message arrives.
            steps = [after for action, after in self.successors(state) if action[0] in _FAULTLESS]
            if not steps or self.violation(state):
                break
            state = steps[0]
        return [state]

    def key(self, state: World) -> World:
        return state

    def violation(self, state: World) -> str:
        if len(state) > self.count + 3:
            return self._errors[state]
        count = self.count
        facts = self._facts_of
        case = (*[facts[node] for node in state[:count]], state[count])
        verdict = self._verdicts.get(case)
        if verdict is None:
            verdict = first_violation([self.views[node] for node in state[:count]], self.records[state[count]])
            self._verdicts[case] = verdict
        return verdict

    def successors(self, state: World) -> list[tuple[Action, World]]:
        count = self.count
        if len(state) > count + 3:
            return []
        found: list[tuple[Action, World]] = []
        views = [self.views[node] for node in state[:count]]
        for index, view in enumerate(views):
            if view.role == DOWN:
                self._add(found, state, ("restart", index))
            else:
                self._node_actions(found, state, views, index, view)
        disconnects = self._spent(state, DISCONNECTS) < self.bounds.disconnects
        for link in self.nets[state[count + 1]]:
            self._link_actions(found, state, link, disconnects)
        return found

    def _node_actions(
        self, found: list[tuple[Action, World]], state: World, views: list[NodeView], index: int, view: NodeView
    ) -> None:
        bounds = self.bounds
        if view.writes:
            self._add(found, state, ("write", index))
        if self._spent(state, CRASHES) < bounds.crashes:
            for torn in range(view.torn + 1):
                self._add(found, state, ("crash", index, torn))
        if bounds.reconfigs and not bounds.elections:
            for known in self.records[state[self.count]].configurations:
                if known.version > view.active.version:
                    self._add(found, state, ("gossip", index, known.voters, known.version))
        if view.role == LOOKING:
            if bounds.elections:
                if view.waiting:
                    self._add(found, state, ("settle", index))
            else:
                self._elect(found, state, views, index)
        elif view.dialling > 0:
            leader = views[view.dialling - 1]
            self._add(found, state, ("connect" if leader.role == LEADING else "give up", index))
        elif view.role == LEADING:
            if view.proposing:
                self._proposals(found, state, index, view)
            elif not view.established:
                # Without enough followers, it can only wait for initLimit, so this uses no bound.
                sids = [index + 1, *[sid for sid, other in enumerate(views, 1) if other.following == index + 1]]
                if not view.active.is_quorum(sids) or (view.pending is not None and not view.pending.is_quorum(sids)):
                    self._add(found, state, ("give up", index))
            if self._spent(state, DISCONNECTS) < bounds.disconnects:
                self._add(found, state, ("time out", index))

    def _proposals(self, found: list[tuple[Action, World]], state: World, index: int, view: NodeView) -> None:
        """Add a transaction, and the next reconfig if the server would accept it."""
        bounds, reconfigs = self.bounds, self._spent(state, RECONFIGS)
        if len(self.records[state[self.count]].proposed) - reconfigs < bounds.transactions:
            self._add(found, state, ("propose", index))
        if reconfigs < len(bounds.reconfigs) and view.pending is None:
            voters = bounds.reconfigs[reconfigs]
            if configuration_of(voters).is_quorum(view.in_sync):
                self._add(found, state, ("reconfigure", index, voters))

    def _elect(self, found: list[tuple[Action, World]], state: World, views: list[NodeView], index: int) -> None:
        """Add the oracle's choices: join a leader, or be elected by a looking quorum."""
        for other, leader in enumerate(views):
            if leader.role == LEADING:
                self._add(found, state, ("follow", index, other))
        voters = views[index].active.voters
        if self._spent(state, ELECTIONS) >= self.bounds.epochs or index + 1 not in voters:
            return
        needed = len(voters) // 2
        if state == self._start and voters == self.sids and not self.bounds.reconfigs:
            # The oracle ignores sids, so all first elections are symmetric to this one.
            if index == 0:
                self._add(found, state, ("elect", index, tuple(range(1, needed + 1))))
            return
        looking = [sid - 1 for sid in voters if views[sid - 1].role == LOOKING and sid != index + 1]
        for electors in _choices(looking, needed):
            self._add(found, state, ("elect", index, electors))

    def _link_actions(self, found: list[tuple[Action, World]], state: World, link: Link, disconnects: bool) -> None:
        number, up, down = link
        if number > 0:
            self._add(found, state, ("notify", number))
            return
        for way, queue in ((0, up), (1, down)):
            if queue is GONE or not queue or queue == GONE:
                continue
            if queue[0] != CLOSE:
                self._add(found, state, ("receive", number, way))
            if queue[-1] == CLOSE:
                self._add(found, state, ("close", number, way))
        if disconnects and _open(up) and _open(down):
            self._add(found, state, ("break", number))

    # ---- Transitions

    def _add(self, found: list[tuple[Action, World]], state: World, action: Action) -> None:
        count = self.count
        step = _Step(
            list(state[:count]),
            self.records[state[count]],
            {number: (up, down) for number, up, down in self.nets[state[count + 1]]},
            state[count + 2],
        )
        _ACTIONS[action[0]](self, step, *action[1:])
        if (step.spent >> ELECTIONS) & 0xFF > self.bounds.epochs:
            return
        net = tuple([(number, *step.net[number]) for number in sorted(step.net)])
        record = state[count] if step.record is self.records[state[count]] else self._record(step.record)
        world: World = (*step.nodes, record, self._net(net), step.spent)
        if step.error:
            world = (*world, 1)
            self._errors[world] = step.error
        found.append((action, world))

    def _spent(self, state: World, what: int) -> int:
        return (state[self.count + 2] >> what) & 0xFF

    def _event(self, step: _Step, index: int, *event: Any) -> None:
        """Apply an event at a member, with all its consequences."""
        before = step.nodes[index]
        effect = self._effect(before, event)
        step.nodes[index] = effect.node
        view = self.views[effect.node]
        step.record = step.record.after(index + 1, view)
        if view.role == LEADING and self.views[before].role != LEADING:
            step.spent += 1 << ELECTIONS
        if effect.error:
            step.error = step.error or f"NoError: at member {index + 1}: {effect.error}"
        for channel, queue in effect.sends:
            self._send(step, index, channel, queue)
        for link in effect.closes:
            self._close(step, index, link)

    def _send(self, step: _Step, index: int, channel: int, queue: Queue) -> None:
        if channel >= 0:
            if self.views[step.nodes[channel - 1]].role != DOWN:
                number = 1 + index * self.count + channel - 1
                step.net[number] = (step.net.get(number, ((), GONE))[0] + queue, GONE)
            return
        up, down = step.net.get(channel, (GONE, GONE))
        if self.learner_of(channel) == index:
            if _open(up):
                step.net[channel] = (up + queue, down)
        elif _open(down):
            step.net[channel] = (up, down + queue)

    def _close(self, step: _Step, index: int, link: int) -> None:
        """Close a member's side of a link. It reads no more from it, and the other side will see the end."""
        up, down = step.net.get(link, (GONE, GONE))
        if self.learner_of(link) == index:
            up, down = _ended(up), GONE
        else:
            up, down = GONE, _ended(down)
        if up == GONE and down == GONE:
            step.net.pop(link, None)
        else:
            step.net[link] = up, down

    def learner_of(self, link: int) -> int:
        """Return the index of a link's learner. The link's number also encodes the leader and a sequence number."""
        return (-link - 1) % (self.count * self.count) // self.count

    def leader_of(self, link: int) -> int:
        return (-link - 1) % self.count

    def _connect(self, step: _Step, learner: int) -> None:
        """Connect a learner to its chosen leader, if that member is leading."""
        leader = self.views[step.nodes[learner]].dialling - 1
        if leader < 0 or self.views[step.nodes[leader]].role != LEADING:
            return
        link = -(1 + learner * self.count + leader)
        while link in step.net:
            link -= self.count * self.count
        step.net[link] = ((), ())
        self._event(step, leader, "accepted", link)
        self._event(step, learner, "connected", link)

    # ---- Actions

    def _restart(self, step: _Step, index: int) -> None:
        running = [other for other, node in enumerate(step.nodes) if self.views[node].role != DOWN or other == index]
        for other in running:
            self._event(step, other, *self._reach(running, other, start=other == index))

    def _reach(self, running: list[int], index: int, start: bool = False) -> Event:
        """Return the event that reports reachable members. Only elections use it, so the oracle reports all."""
        reached = running if self.bounds.elections else range(self.count)
        return "start" if start else "reachable", tuple([other + 1 for other in reached if other != index])

    def _write(self, step: _Step, index: int) -> None:
        self._event(step, index, "write")

    def _crash(self, step: _Step, index: int, torn: int) -> None:
        step.spent += 1 << CRASHES
        links = [n for n in step.net if n < 0 and index in (self.learner_of(n), self.leader_of(n))]
        self._event(step, index, "crash", torn)
        for link in links:
            self._close(step, index, link)
        if self.bounds.elections:
            for number in [n for n in step.net if n > 0 and index in divmod(n - 1, self.count)]:
                del step.net[number]
            running = [other for other, node in enumerate(step.nodes) if self.views[node].role != DOWN]
            for other in running:
                self._event(step, other, *self._reach(running, other))

    def _elected(self, step: _Step, index: int, electors: tuple[int, ...]) -> None:
        self._event(step, index, "elect", index + 1)
        for elector in electors:
            self._follow(step, elector, index)

    def _follow(self, step: _Step, index: int, leader: int) -> None:
        self._event(step, index, "elect", leader + 1)
        self._connect(step, index)

    def _propose(self, step: _Step, index: int) -> None:
        self._event(step, index, "propose", b"t%d" % (len(step.record.proposed) + 1))
        self._record_proposal(step, index)

    def _reconfigure(self, step: _Step, index: int, voters: tuple[int, ...]) -> None:
        step.spent += 1 << RECONFIGS
        self._event(step, index, "reconfigure", voters)
        self._record_proposal(step, index)

    def _record_proposal(self, step: _Step, index: int) -> None:
        step.record = step.record.with_proposal(index + 1, self.views[step.nodes[index]].history[-1])

    def _gossip(self, step: _Step, index: int, voters: tuple[int, ...], version: int) -> None:
        self._event(step, index, "gossip", voters, version)

    def _give_up(self, step: _Step, index: int) -> None:
        self._event(step, index, "time_out")

    def _time_out(self, step: _Step, index: int) -> None:
        step.spent += 1 << DISCONNECTS
        self._event(step, index, "time_out")

    def _settle(self, step: _Step, index: int) -> None:
        self._event(step, index, "settle")

    def _notify(self, step: _Step, number: int) -> None:
        queue = step.net[number][0]
        if len(queue) > 1:
            step.net[number] = queue[1:], GONE
        else:
            del step.net[number]
        sender, receiver = divmod(number - 1, self.count)
        self._event(step, receiver, "receive", sender + 1, queue[0])

    def _receive(self, step: _Step, link: int, way: int) -> None:
        up, down = step.net[link]
        message = (down if way else up)[0]
        step.net[link] = (up, down[1:]) if way else (up[1:], down)
        self._event(step, self.learner_of(link) if way else self.leader_of(link), "receive", link, message)

    def _closed(self, step: _Step, link: int, way: int) -> None:
        index = self.learner_of(link) if way else self.leader_of(link)
        self._close(step, index, link)
        self._event(step, index, "disconnected", link)

    def _break(self, step: _Step, link: int) -> None:
        step.spent += 1 << DISCONNECTS
        up, down = step.net[link]
        step.net[link] = (*up, CLOSE), (*down, CLOSE)

    # ---- Cached effects of events on members

    def _effect(self, number: int, event: Event) -> Effect:
        effect = self._effects.get((number, event))
        if effect is None:
            effect = self._effects[number, event] = self.run(self._frozen[number], event)
        return effect

    def run(self, frozen: bytes, event: Event) -> Effect:
        """Apply an event to a pickled member."""
        self.local_steps += 1
        node: ZabNode = pickle.loads(frozen)
        error = ""
        try:
            _apply_event(node, self.messages, event)
            messages, closes = node.take()
        except (QuorateError, AssertionError) as failure:
            error = f"{type(failure).__name__}: {failure}"
            messages, closes = {}, []
        sends = tuple([(channel, tuple(map(self._message, messages[channel]))) for channel in sorted(messages)])
        return Effect(self.intern(node), sends, tuple(closes), error)

    def intern(self, node: ZabNode) -> int:
        """Return the number of a member's state."""
        state = node.sid, node.state()
        number = self._nodes.get(state)
        if number is None:
            number = self._nodes[state] = len(self._frozen)
            self._frozen.append(freeze(node))
            view = NodeView(node)
            self.views.append(view)
            self._facts_of.append(self._facts.setdefault(view.facts(), len(self._facts)))
        return number

    def node(self, number: int) -> ZabNode:
        """Return a new copy of the member with which this state was first seen."""
        node: ZabNode = pickle.loads(self._frozen[number])
        return node

    def _message(self, message: Message) -> int:
        number = self._message_numbers.get(message)
        if number is None:
            number = self._message_numbers[message] = len(self.messages)
            self.messages.append(message)
        return number

    def _net(self, net: Net) -> int:
        number = self._net_numbers.get(net)
        if number is None:
            number = self._net_numbers[net] = len(self.nets)
            self.nets.append(net)
        return number

    def _record(self, record: HistoryVariables) -> int:
        state = record.state()
        number = self._record_numbers.get(state)
        if number is None:
            number = self._record_numbers[state] = len(self.records)
            self.records.append(record)
        return number

    def _first(self) -> World:
        """Return the initial state, in which all members start together with empty disks."""
        bounds = self.bounds
        nodes = [
            self.intern(ZabNode(sid, bounds.voters, bounds.window, not bounds.elections, bool(bounds.reconfigs)))
            for sid in self.sids
        ]
        step = _Step(nodes, HistoryVariables((configuration_of(bounds.voters),)), {}, 0)
        for index in range(self.count):
            self._event(step, index, "start", ())
        for index in range(self.count):
            self._event(step, index, *self._reach(list(range(self.count)), index))
        net = tuple([(number, *step.net[number]) for number in sorted(step.net)])
        return (*step.nodes, self._record(step.record), self._net(net), step.spent)


_FAULTLESS: Final = ("elect", "follow", "write", "receive")
"""The actions that establish the first epoch."""

_ACTIONS: dict[str, Callable[..., None]] = {
    "restart": ZabSpace._restart,
    "write": ZabSpace._write,
    "crash": ZabSpace._crash,
    "elect": ZabSpace._elected,
    "follow": ZabSpace._follow,
    "connect": ZabSpace._connect,
    "propose": ZabSpace._propose,
    "reconfigure": ZabSpace._reconfigure,
    "gossip": ZabSpace._gossip,
    "give up": ZabSpace._give_up,
    "time out": ZabSpace._time_out,
    "settle": ZabSpace._settle,
    "notify": ZabSpace._notify,
    "receive": ZabSpace._receive,
    "close": ZabSpace._closed,
    "break": ZabSpace._break,
}


def freeze(node: ZabNode) -> bytes:
    """Serialize a member. Pickling is safer than a hand-written copy, which would miss new fields of a core."""
    return pickle.dumps(node, pickle.HIGHEST_PROTOCOL)


def _apply_event(node: ZabNode, messages: list[Message], event: Event) -> None:
    what, *arguments = event
    if what == "receive":
        channel, number = arguments
        message: Any = messages[number]
        node.receive(channel, message)
    elif what in ("start", "reachable"):
        getattr(node, what)(frozenset(arguments[0]))
    else:
        getattr(node, what)(*arguments)


def _open(queue: Queue) -> bool:
    return queue != GONE and not (queue and queue[-1] == CLOSE)


def _ended(queue: Queue) -> Queue:
    return (*queue, CLOSE) if _open(queue) else queue


def _choices(items: list[int], size: int) -> list[tuple[int, ...]]:
    if size == 0:
        return [()]
    return [(item, *rest) for at, item in enumerate(items) for rest in _choices(items[at + 1 :], size - 1)]
