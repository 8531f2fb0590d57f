"""The challenges of two-phase commit."""

from typing import Final

from quorate.demos.playground.challenges import Challenge, Playground
from quorate.demos.playground.two_phase_commit import COORDINATOR, TwoPhaseCommit

PLAYGROUND: Final = Playground(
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
