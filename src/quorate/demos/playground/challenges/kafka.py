"""The challenges of Kafka's replication."""

from typing import Final

from quorate.demos.playground.challenges import Challenge, Playground
from quorate.demos.playground.kafka import Kafka

PLAYGROUND: Final = Playground(
    Kafka,
    guarantee="No acknowledged record is lost: the leader has each of them.",
    first_move="Send the leader a write. Then let the followers fetch, and deliver the messages.",
    note="The replicas and the controller run Quorate's code, with eligible leader replicas as in Kafka 4. The "
    "controller stands for a quorum, so it does not crash. Unlike Apache Kafka's, a leader that was elected uncleanly "
    "first looks for a more complete log. You can set min.insync.replicas until the first write.",
    challenges=(
        Challenge(
            title="Commit a record",
            task="Get a record acknowledged with acks=all.",
            hint="Send a write. Each follower must fetch twice: once to get the record, and once to show that it has "
            "it.",
            insight="A follower sends no acknowledgement. The offset of its next Fetch tells the leader what it has.",
            is_solved=lambda world: world.acknowledged(-1),
            start="",
            solution="w1 a20 a30 deliver a20 a30 deliver",
        ),
        Challenge(
            title="Lose it with acks=1",
            task="Lose a record that was acknowledged with acks=1, without an unclean election or an erased disk.",
            hint="Set acks=1, send a write, and deliver the response. Crash the leader before a follower fetches, and "
            "fire the controller's timeout.",
            insight="The election was clean. But a clean election keeps only the records below the high watermark "
            "safe, and acks=1 does not wait for that.",
            is_solved=lambda world: (
                world.lost & world.acknowledged(1) and not (world.elected_uncleanly or world.has_erased)
            ),
            start="",
            solution="a00 w1 d10 k1 t4 deliver",
        ),
        Challenge(
            title="Truncate a log",
            task="Make a former leader truncate its log when it returns.",
            hint="Send a write, and crash the leader. Fire the controller's timeout, and deliver the metadata. Restart "
            "the old leader, and press Run.",
            insight="Its Fetch named the leader epoch of its last record, and the new leader knew where that epoch had "
            "ended. Any record above the high watermark can disappear in this way, so acks=all does not acknowledge it "
            "yet.",
            is_solved=lambda world: world.truncated_own,
            start="",
            solution="w1 k1 t4 deliver r1 deliver a10 deliver",
        ),
        Challenge(
            title="Lose it with acks=all",
            task="Lose a record that was acknowledged with acks=all while the leader was alone in the ISR.",
            hint="Crash both followers, send a write, and press Run. Then crash the leader, restart a follower, and "
            "press Run. Hold an unclean election, and press Run again.",
            insight="acks=all waits only for the in-sync replicas, which may be the leader alone. An unclean "
            "election or an erased disk then gives the lead to a replica without the record. So set "
            "min.insync.replicas=2, and leave unclean elections off.",
            is_solved=lambda world: world.lost & world.committed_alone,
            start="",
            solution="k2 k3 w1 run k1 r2 run a41 deliver t2",
        ),
    ),
)
