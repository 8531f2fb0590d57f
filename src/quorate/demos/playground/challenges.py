"""The playgrounds, and their challenges."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Generic, TypeVar

from quorate.demos.playground.paxos import Paxos
from quorate.demos.playground.two_phase_commit import COORDINATOR, TwoPhaseCommit
from quorate.demos.playground.world import World
from quorate.demos.playground.zab import Zab

_World = TypeVar("_World", bound=World)


@dataclass(frozen=True)
class Challenge(Generic[_World]):
    """A goal for the reader.

    ``start`` and ``solution`` are scripts: moves, separated by spaces. In a script, ``deliver`` delivers messages until
    none is in flight, and ``run`` also lets time pass until the nodes are idle.

    Attributes:
        title: The name of the challenge.
        task: The goal, as the page states it.
        hint: A first idea.
        insight: The explanation that appears when the challenge is solved.
        is_solved: Whether the goal is reached.
        start: The moves that are made for the reader.
        solution: The moves that follow them.
    """

    title: str
    task: str
    hint: str
    insight: str
    is_solved: Callable[[_World], object]
    start: str
    solution: str


@dataclass(frozen=True)
class Playground(Generic[_World]):
    """A protocol's world, the guarantee that it checks, how to begin, and how it differs from Quorate's servers."""

    world: type[_World]
    guarantee: str
    first_move: str
    note: str
    challenges: tuple[Challenge[_World], ...]


_LOG_GUARANTEE: Final = "No acknowledged write is lost, and all members commit the same entries in the same order."

_PAXOS: Final = Playground(
    Paxos,
    guarantee=_LOG_GUARANTEE,
    first_move="There is no leader yet. Fire a member's timeout, and deliver the messages.",
    note="Here the members trust their disks, as in Lamport's paper. Quorate's servers also notice an erased disk, and "
    "take its vote away until the member has caught up.",
    challenges=(
        Challenge(
            title="Choose a write",
            task="Elect a leader, and get a write acknowledged.",
            hint="Fire one member's timeout. Then deliver messages until it leads. One other member is enough.",
            insight="Phase 1 ran once, to elect the leader. Each write then needs only phase 2: one round trip to a "
            "majority.",
            is_solved=lambda world: world.acknowledged,
            start="",
            solution="t1 deliver w1 deliver",
        ),
        Challenge(
            title="Adopt a write",
            task="Make a new leader choose a write whose client never got a response.",
            hint="Deliver the Accept to one follower, and crash the leader. Then fire the timeouts of both followers.",
            insight="The new leader cannot know whether a majority had accepted the write, so it must keep it. A write "
            "that got no response may therefore still take effect.",
            is_solved=lambda world: world.adopted_without_response,
            start="t1 deliver",
            solution="w1 d12 k1 t2 deliver t3 deliver",
        ),
        Challenge(
            title="Two leaders",
            task="Get two members to believe that they lead. Then watch the old leader discard a write.",
            hint="Cut both links of the leader, and send it a write. Fire the timeouts of both followers, and press "
            "Run. Then repair the links.",
            insight="The old leader could not reach a majority, so its write was never chosen or acknowledged. Two "
            "members may believe that they lead, but a majority follows only the higher ballot.",
            is_solved=lambda world: world.discarded_after_rivalry,
            start="t1 deliver",
            solution="p12 p13 w1 t2 deliver t3 deliver w3 deliver h12 h13 deliver",
        ),
        Challenge(
            title="Lose a write",
            task="Lose a write that was acknowledged. You will have to erase a disk.",
            hint="Cut one follower off from the leader, and deliver messages until the client has its OK. Crash the "
            "leader and the other follower. Erase that follower's disk, restart it, and press Run.",
            insight="Any two majorities share a member, which carries each chosen write to the next leader. If that "
            "member forgets what it has accepted, the proof of Paxos no longer holds.",
            is_solved=lambda world: world.lost_a_write,
            start="t1 deliver",
            solution="p13 w1 deliver k1 k2 e2 r2 t3 deliver",
        ),
    ),
)

_ZAB: Final = Playground(
    Zab,
    guarantee=_LOG_GUARANTEE,
    first_move="The members have just started, and each votes for itself. Deliver the votes, or press Run.",
    note="Here a member with an erased disk votes like a new one, as in Apache ZooKeeper with its default settings.",
    challenges=(
        Challenge(
            title="Commit a write",
            task="Get a write acknowledged while one follower is down.",
            hint="Crash a follower. Send the leader a write, and deliver PROPOSAL, ACK and the response.",
            insight="The leader and one follower are a majority. The other follower catches up when it returns.",
            is_solved=lambda world: world.acknowledged & world.committed_without_all,
            start="deliver",
            solution="k1 w3 deliver",
        ),
        Challenge(
            title="Adopt a write",
            task="Make a new leader commit a write whose client never got a response.",
            hint="Deliver the PROPOSAL to one follower, and crash the leader. Watch who wins the election.",
            insight="The member with the highest zxid wins, and commits its whole history. A write that got no "
            "response may therefore still take effect.",
            is_solved=lambda world: world.adopted_without_response,
            start="deliver",
            solution="w3 d31 k3 run",
        ),
        Challenge(
            title="Two leaders",
            task="Get two members to believe that they lead. Then watch the old leader discard a write.",
            hint="Cut both links of the leader, and send it a write. Fire the timeouts of both followers, and press "
            "Run. Then repair the links.",
            insight="The old leader could not reach a majority, so its write was never committed or acknowledged. The "
            "new leader's history replaces it.",
            is_solved=lambda world: world.discarded_after_rivalry,
            start="deliver",
            solution="p13 p23 w3 t1 t2 run h13 h23 run",
        ),
        Challenge(
            title="Lose a write",
            task="Lose a write that was acknowledged. You will have to erase a disk.",
            hint="Cut one follower off from the leader, and deliver messages until the client has its OK. Crash the "
            "leader and the other follower. Erase that follower's disk, restart it, and press Run.",
            insight="A majority elected a leader, but none of its members remembered the write. So never start a "
            "member on an empty disk while another one is down.",
            is_solved=lambda world: world.lost_a_write,
            start="deliver",
            solution="p23 w3 deliver k3 k1 e1 r1 run",
        ),
    ),
)

_TWO_PHASE_COMMIT: Final = Playground(
    TwoPhaseCommit,
    guarantee="A transfer takes effect at both banks or at neither, and the client never receives a wrong outcome.",
    first_move="Send the coordinator a write, and deliver the messages.",
    note="The banks and the log are models. Here recovery trusts the disk of the log, as in the textbooks. Quorate's "
    "library also notices an erased log, and then leaves the transaction to an operator.",
    challenges=(
        Challenge(
            title="In doubt",
            task="Leave a participant in doubt: it has voted yes, and its coordinator is gone.",
            hint="Send a write, deliver one PREPARE, and crash the coordinator.",
            insight="The bank cannot know how the other one has voted, so it keeps its locks. Until recovery ends the "
            "transaction, every other transfer fails. This is why two-phase commit is called blocking.",
            is_solved=lambda world: COORDINATOR in world.down and any(bank.in_doubt for bank in world.banks.values()),
            start="",
            solution="w1 d12 k1",
        ),
        Challenge(
            title="Finish a commit",
            task="Make recovery commit a transfer that the coordinator has not finished.",
            hint="Crash the coordinator as soon as the log has stored COMMIT. Then fire the timeout of recovery.",
            insight="A transaction is committed at the moment when the log stores COMMIT. Any process can finish it.",
            is_solved=lambda world: world.recovered,
            start="",
            solution="w1 d12 d13 d21 d31 d14 k1 run",
        ),
        Challenge(
            title="Overrule the coordinator",
            task="Make the log refuse the COMMIT of a coordinator that has two yes votes.",
            hint="Leave the votes in flight. Fire the timeout of recovery, and deliver only its messages at first.",
            insight="Recovery cannot tell a slow coordinator from a dead one. That is safe, because both must go "
            "through the log, and the first decision wins.",
            is_solved=lambda world: world.overruled,
            start="",
            solution="w1 d12 d13 t5 d54 d45 d52 d25 d54 d45 d54 deliver",
        ),
        Challenge(
            title="Commit half a transfer",
            task="Commit a transfer at one bank, and roll it back at the other. You will have to erase the log's disk.",
            hint="Deliver COMMIT to only one bank. Crash the coordinator and the log. Erase the log's disk, restart "
            "it, and press Run.",
            insight="Recovery presumes that a transaction without a decision is aborted. So the log must be as durable "
            "as the data, which is why it is replicated.",
            is_solved=lambda world: world.is_split,
            start="",
            solution="w1 d12 d13 d21 d31 d14 d41 d12 k1 k4 e4 r4 run",
        ),
    ),
)

PLAYGROUNDS: Final[dict[str, Playground[Any]]] = {"paxos": _PAXOS, "zab": _ZAB, "2pc": _TWO_PHASE_COMMIT}
"""The playgrounds by the name of their demo."""
