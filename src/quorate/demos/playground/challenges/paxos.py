"""The challenges of Paxos."""

from typing import Final

from quorate.demos.playground.challenges import Challenge, Playground
from quorate.demos.playground.paxos import Paxos
from quorate.demos.playground.replicated_log import GUARANTEE

PLAYGROUND: Final = Playground(
    Paxos,
    guarantee=GUARANTEE,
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
