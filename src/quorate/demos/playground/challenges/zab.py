"""The challenges of Zab."""

from typing import Final

from quorate.demos.playground.challenges import Challenge, Playground
from quorate.demos.playground.replicated_log import GUARANTEE
from quorate.demos.playground.zab import Zab

PLAYGROUND: Final = Playground(
    Zab,
    guarantee=GUARANTEE,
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
