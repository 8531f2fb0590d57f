"""The client and the guarantee of a replicated log, which Paxos and Zab share."""

from abc import abstractmethod
from typing import ClassVar, Final, NamedTuple

from quorate.demos.events import LogItem, NodeState, Text, phrase, term
from quorate.demos.playground.world import CLIENT, Message, World, facts
from quorate.demos.replica_log import ReplicaLog

GUARANTEE: Final = "No acknowledged write is lost, and all members commit the same entries in the same order."


class LogView(NamedTuple):
    """The state of a member's log.

    Attributes:
        entries: The label of each entry, by its position.
        committed: The position of the last entry that the member knows to be committed.
        leads: The ballot or epoch in which it takes writes, or 0.
    """

    entries: dict[int, str]
    committed: int
    leads: int


class _Write(NamedTuple):
    node: int
    leads: int


class ReplicatedLog(World):
    """Three members and a client.

    Attributes:
        acknowledged: The writes for which the client has got a response.
        committed_without_all: The writes that were committed while a member was down.
        discarded_after_rivalry: The writes that a leader held while another member led too, and that a member has
            removed from its log since.
        lost_a_write: Whether an acknowledged write was lost.
    """

    disks = (1, 2, 3)
    position_format: ClassVar[str]

    def __init__(self) -> None:
        super().__init__()
        self.acknowledged: set[str] = set()
        self.committed_without_all: set[str] = set()
        self.discarded_after_rivalry: set[str] = set()
        self.lost_a_write = False
        self._adopted: set[str] = set()
        self._held_by_rivals: set[str] = set()
        self._origins: dict[str, _Write] = {}
        self._unanswered: list[str] = []
        self._committed: list[tuple[int, str]] = []
        """The longest committed log that any member has had."""
        self._shown = {node: ReplicaLog(self.position_format) for node in self.servers}

    @property
    def adopted_without_response(self) -> set[str]:
        """The writes that a later leader has committed, and for which the client has no response and will get none."""
        on_their_way = {str(message.body) for message in self.flight if message.receiver == CLIENT}
        return self._adopted.difference(self.acknowledged, on_their_way, self._unanswered)

    @abstractmethod
    def _replica(self, node: int) -> LogView: ...

    @abstractmethod
    def _member_state(self, node: int) -> tuple[str, dict[str, object]]:
        """Return a member's role and facts."""

    @abstractmethod
    def _follows(self, node: int, leader: int) -> bool: ...

    def state(self, node: int) -> NodeState:
        if node == CLIENT:
            log = [LogItem(name, "committed" if name in self.acknowledged else "pending") for name in self.writes]
            acknowledged = ", ".join(sorted(self.acknowledged)) or "none"
            return NodeState(self.names[node], facts=[(term("acknowledged"), term(acknowledged))], log=log)
        role, known = self._member_state(node)
        return NodeState(
            self.names[node],
            term(role),
            self._takes_writes(node),
            facts=facts(known),
            log=self._shown[node].ranges(),
            marker=term("commit point"),
        )

    def _takes_writes(self, node: int) -> bool:
        return node not in self.down and self._replica(node).leads > 0

    def _expect_response(self, node: int, name: str) -> None:
        self._origins[name] = _Write(node, self._replica(node).leads)
        self._unanswered.append(name)

    def _forget_log(self, node: int) -> None:
        self._shown[node] = ReplicaLog(self.position_format)

    def _reconnect(self, node: int) -> None:
        """Let the other members notice that this one has crashed or restarted, unless their link is cut."""
        for link in self.links():
            if node in link and link not in self.cuts:
                self._repair(*link)

    def _is_idle(self) -> bool:
        neighbours = {
            node: [other for other in self.servers if other != node and self.reaches(node, other)]
            for node in self.servers
        }
        leaders = [node for node in self.servers if self._takes_writes(node)]
        if not leaders:
            return not any(neighbours.values())
        followers = neighbours[leaders[0]]
        return len(leaders) == 1 and bool(followers) and all(self._follows(each, leaders[0]) for each in followers)

    def _check(self) -> Text | None:
        replicas = {node: self._replica(node) for node in self.servers}
        leaders = {node: replica for node, replica in replicas.items() if replica.leads and node not in self.down}
        if len(leaders) > 1:
            self._held_by_rivals.update(*(set(self.writes) & set(one.entries.values()) for one in leaders.values()))
        conflict = None
        for node, replica in replicas.items():
            shown = self._shown[node]
            before = dict(shown.entries)
            discarded = {before[position] for position in shown.update(replica.entries)}
            self.discarded_after_rivalry |= discarded & self._held_by_rivals
            shown.committed = replica.committed
            committed = [entry for entry in replica.entries.items() if entry[0] <= replica.committed]
            if any(ours != theirs for ours, theirs in zip(committed, self._committed, strict=False)):
                conflict = phrase("Two members have committed different entries at the same place in the log.")
            self._committed += committed[len(self._committed) :]
            if node in leaders:
                self._note_commits(node, replica.leads, [label for _, label in committed])
        self._unanswered = [name for name in self._unanswered if self._origins[name].node in leaders]
        loss = self._find_loss(replicas, leaders)
        self.lost_a_write |= loss is not None
        return loss or conflict

    def _note_commits(self, node: int, leads: int, labels: list[str]) -> None:
        for name in (label for label in labels if label in self._origins):
            if self._origins[name].node != node:
                self._adopted.add(name)
            elif name in self._unanswered and self._origins[name].leads == leads:
                self._unanswered.remove(name)
                if self.down:
                    self.committed_without_all.add(name)
                self._send(Message(node, CLIENT, phrase("OK: write {name} is committed", name=name), name))

    def _find_loss(self, replicas: dict[int, LogView], leaders: dict[int, LogView]) -> Text | None:
        # A leader without followers may lack a write, because it can commit nothing. Its ballot or epoch does not show
        # whether it is outdated, because erased members count these anew.
        followed = [node for node in leaders if self._has_follower(node)]
        for name in sorted(self.acknowledged):
            holders = [node for node, replica in replicas.items() if name in replica.entries.values()]
            if not holders:
                return phrase("Write {name} was acknowledged, and is lost.", name=name)
            if any(node not in holders for node in followed):
                return phrase("A majority has followed a leader that lacked the acknowledged write {name}.", name=name)
        return None

    def _has_follower(self, leader: int) -> bool:
        return any(self._follows(node, leader) for node in self.servers if node != leader and node not in self.down)
