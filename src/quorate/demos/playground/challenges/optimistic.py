"""The challenges of optimistic locking."""

from typing import Final

from quorate.demos.playground.challenges import Challenge, Playground
from quorate.demos.playground.optimistic import Condition, OptimisticLocking

PLAYGROUND: Final = Playground(
    OptimisticLocking,
    guarantee="No update is lost: the row counts each sale and each restock that the store has accepted.",
    first_move="Let a client sell an apple, and deliver the messages. Each client shows its own copy of the row.",
    note="The clients run Quorate's optimistic.update. The store is a small stand-in for a database with one row.",
    challenges=(
        Challenge(
            title="Lose an update",
            task="Make two updates, but let the row count only one. The writes compare nothing.",
            hint="Let both clients sell, and deliver both reads before either write.",
            insight="Both clients computed their row from the same copy, so the second write replaced the first. "
            "Neither got an error.",
            is_solved=lambda world: Condition.NONE in world.harmful,
            start="",
            solution="a10 a20 d10 d20 d01 d02 d10 d20",
        ),
        Challenge(
            title="Make a client retry",
            task="The writes now compare the version. Make an update succeed after a conflict.",
            hint="Let both clients sell, and deliver both reads before either write. Then deliver the rest.",
            insight="The second write came from a stale copy, so the store refused it. Its client read the row again, "
            "and both updates count.",
            is_solved=lambda world: world.retried and not world.violation,
            start="a02",
            solution="a10 a20 deliver",
        ),
        Challenge(
            title="A, B, A",
            task="The writes now compare the stock. Lose an update nevertheless.",
            hint="Let client/1 read, and leave its write in flight. Let client/2 sell one and restock one.",
            insight="The stock changed and returned to its old value, so the comparison missed the changes, and a sale "
            "was lost. A version never returns to an earlier value.",
            is_solved=lambda world: Condition.VALUE in world.harmful,
            start="a01",
            solution="a10 d10 d01 a20 d20 d02 d20 d02 a21 d20 d02 d20 d02 d10",
        ),
        Challenge(
            title="Lose a response",
            task="Give a client an error for an update that has taken effect.",
            hint="Deliver the write, and drop the response.",
            insight="A version does not help here: a new attempt would read the new version, and apply the change "
            "twice. To repeat a request safely, store its id in the same write.",
            is_solved=lambda world: world.applied_unknowingly,
            start="a02",
            solution="a10 d10 d01 d10 x01",
        ),
    ),
)
