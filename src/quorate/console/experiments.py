"""The protocol of each service, and the experiments that the Faults view suggests for it."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from quorate.console.language import translatable


class Experiment(NamedTuple):
    """A question, and the steps that answer it on a service with three members."""

    question: str
    steps: str


class Mechanism(NamedTuple):
    """The protocol that keeps a service consistent, and the experiments that show it."""

    protocol: str
    experiments: tuple[Experiment, ...]


_MAJORITY: Final = (
    Experiment(
        translatable("Do writes survive their leader?"),
        translatable("Start the writer, and kill the leader. Watch the election in the timeline."),
    ),
    Experiment(
        translatable("Can an isolated leader still commit?"),
        translatable("Start the writer, and partition the leader. When another member leads, heal the partition."),
    ),
    Experiment(
        translatable("What happens without a majority?"),
        translatable("Start the writer, and kill members until at most half are left. Then start one again."),
    ),
)
_KAFKA: Final = (
    Experiment(
        translatable("Can acks=1 lose acknowledged records?"),
        translatable(
            "Start the writer with acks=1, and partition the broker that it names. Wait for a new leader, and "
            "heal the partition."
        ),
    ),
    Experiment(
        translatable("What does acks=all cost?"),
        translatable("Stop the writer, and repeat that with acks=all. Compare the lost and the failed writes."),
    ),
)
_REDIS: Final = (
    Experiment(
        translatable("Can a failover lose acknowledged writes?"),
        translatable(
            "On the tab redis, start with plain writes, and kill all replicas. Then kill the master, start the "
            "replicas, and wait for the failover."
        ),
    ),
    Experiment(
        translatable("What does WAIT change?"),
        translatable(
            "Stop the writer, start all members, and repeat that with WAIT. Watch the writes while no replica is up."
        ),
    ),
)

MECHANISMS: Final[Mapping[str, Mechanism]] = {
    "zookeeper": Mechanism("Zab", _MAJORITY),
    "kv": Mechanism("Paxos", _MAJORITY),
    "consul": Mechanism("Paxos", _MAJORITY),
    "kafka": Mechanism(translatable("ISR replication"), _KAFKA),
    "sentinel": Mechanism(translatable("Failover by vote"), _REDIS),
    "redis": Mechanism(translatable("Asynchronous replication"), _REDIS),
}
"""The mechanism of each replicated service."""
