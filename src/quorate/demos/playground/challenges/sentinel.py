"""The challenges of Redis Sentinel."""

from typing import Final

from quorate.demos.playground.challenges import Challenge, Playground
from quorate.demos.playground.sentinel import Sentinel

PLAYGROUND: Final = Playground(
    Sentinel,
    guarantee="No acknowledged write is lost: the master that the sentinels have chosen has each of them.",
    first_move="Each host runs a Redis server and a sentinel. Send the master a write, or crash it and press Run.",
    note="The sentinels run Quorate's code, without the safeguards that Redis Sentinel lacks. The Redis servers are "
    "small stand-ins, which keep their data in a crash and always resynchronize in full. A sentinel pings when you "
    "fire its timeout, and its PING, INFO and hello messages arrive at once unless the link is cut.",
    challenges=(
        Challenge(
            title="Two masters",
            task="Have two running masters at once.",
            hint="Cut both links of host 1, and press Run.",
            insight="The sentinels cannot tell a dead master from one that is cut off. Nobody has told the old master "
            "that it was replaced, so it still takes writes.",
            is_solved=lambda world: len(world.masters) > 1,
            start="",
            solution="p12 p13 run",
        ),
        Challenge(
            title="Lose a write",
            task="Lose a write that was acknowledged, without erasing a disk.",
            hint="Send a write, and deliver only the response. Crash the master, and press Run.",
            insight="Redis responds before it replicates. The replica that the sentinels promoted never got the write.",
            is_solved=lambda world: world.lost and not world.has_erased,
            start="",
            solution="w1 d10 k1 run",
        ),
        Challenge(
            title="Prevent the loss",
            task="Send a write to a master that is being replaced, so that it disappears but was never acknowledged. "
            "Do not erase a disk.",
            hint="Choose WAIT 1. Cut both links of host 1, send redis/1 a write, and press Run.",
            insight="Too few replicas confirmed the write, so the client knew that it was not safe. WAIT 1 only "
            "makes a loss less likely: the sentinels may still promote the replica that has not confirmed a write.",
            is_solved=lambda world: world.missing and not (world.lost or world.has_erased),
            start="",
            solution="a01 p12 p13 w1 run",
        ),
        Challenge(
            title="Quorum without majority",
            task="Let a sentinel find the master objectively down, although it can never be elected.",
            hint="Set quorum=1. Cut both links of host 3, and fire the timeout of sentinel/3.",
            insight="The quorum only decides that the master is down. A failover also needs the votes of a majority of "
            "all sentinels, so a minority never promotes a replica.",
            is_solved=lambda world: world.lacked_majority,
            start="",
            solution="a03 p13 p23 t6",
        ),
    ),
)
