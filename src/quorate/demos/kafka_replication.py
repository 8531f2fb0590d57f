"""Kafka's replication: a record is committed when all in-sync replicas (the ISR) have it.

The high watermark is the offset below which all in-sync replicas have the records. Consumers read no further.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from kafka import KafkaProducer
from kafka.errors import NotEnoughReplicasError

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.demos.events import LANGUAGES
from quorate.demos.kafka_state import KafkaState
from quorate.demos.narration import TIMEOUT, Demo
from quorate.demos.server_trace import ServerTrace, Traced, named
from quorate.testing import Cluster, KafkaService, Member

BATCH = 100
LINGER = 300 * MILLISECOND
"""The producer waits this long for more records, so that a batch is one request."""


class Topic:
    """A topic with one partition, and its producer."""

    def __init__(self, demo: Demo, kafka: KafkaService, name: str, **settings: object) -> None:
        self.demo, self.kafka, self.name = demo, kafka, name
        self.producer = KafkaProducer(**kafka.kafka_python_config(), linger_ms=LINGER // MILLISECOND, **settings)
        self.futures: list[Any] = []
        self.trace = ServerTrace(demo, kafka, f"{name}-0", client="producer")
        self.state = KafkaState(demo, kafka, name)
        self.state.show_partition()
        untranslated = dict.fromkeys(LANGUAGES, name)
        demo.node("producer", facts={"topic": untranslated, "acks": settings["acks"], "acknowledged": 0})

    def send(self) -> None:
        for _ in range(BATCH):
            self.futures.append(self.producer.send(self.name, b"%d" % len(self.futures)))

    def flush(self) -> None:
        """Wait until all records are acknowledged."""
        for future in self.futures:
            future.get(TIMEOUT / SECOND)

    @property
    def acknowledged(self) -> int:
        return sum(future.succeeded() for future in self.futures)

    def show(self, events: Sequence[Traced]) -> None:
        is_refused = any(each.event.fields.get("error") for each in events)
        for each in events:
            self.state.show_message(each, is_refused)
            if each.event.name == "ProduceResponse" and not each.event.fields["error"]:
                self.demo.node("producer", facts={"acknowledged": each.event.fields["end"]})

    def show_until(self, name: str) -> None:
        """Show the producer's messages until one of the type ``name``."""
        self.show(named(self.trace.take(lambda events: named(events, name)), "Produce", "ProduceResponse"))

    def await_replicas(self) -> None:
        def in_sync() -> bool:
            partition, ends = self.kafka.partition(self.name), self.kafka.log_end_offsets(self.name)
            return len(partition.isr) == 3 and list(ends.values()) == [partition.end_offset] * 3

        self.demo.wait_for(in_sync, "the replicas")

    def cut_off_leader(self) -> Member:
        leader = self.kafka.leader_of(self.name)
        self.demo.fault(leader, "the leader is cut off from its followers")
        self.kafka.cut(leader)
        self.demo.node(leader, status="cut off")
        self.trace.take()
        return leader

    def replace(self, leader: Member) -> None:
        self.demo.fault(leader, "the leader is killed with SIGKILL")
        leader.kill()
        self.demo.node(leader, status="down", leads=False, facts={"in the ISR": "no"})
        new = self.kafka.leader_of(self.name)
        self.demo.event(new, "is the new leader, elected from the ISR")
        self.demo.node(new, role="leader", leads=True)

    def close(self) -> dict[str, int]:
        """Close the producer, and count the records."""
        self.producer.close()
        values = [record.value for record in self.kafka.records(self.name)]
        return {"count": self.acknowledged, "present": len(set(values)), "duplicates": len(values) - len(set(values))}


def run(demo: Demo) -> None:
    with Cluster(kafka=3, log_level="debug") as cluster:
        kafka = cluster.kafka
        for name, least in {"clicks": 2, "orders": 2, "payments": 3}.items():
            kafka.create_topic(name, partitions=1, config={"min.insync.replicas": least})

        demo.part("Without it: acks=1 does not wait for the followers")
        topic = Topic(demo, kafka, "clicks", acks=1, enable_idempotence=False)
        topic.send()
        topic.flush()
        topic.await_replicas()
        demo.say(
            "Three brokers have {count} records. With acks=1, the leader acknowledges new ones as soon as it has them "
            "itself.",
            count=BATCH,
        )
        topic.state.show_partition()
        demo.node("producer", facts={"acknowledged": topic.acknowledged})
        leader = topic.cut_off_leader()
        topic.send()
        topic.flush()
        topic.show_until("ProduceResponse")
        topic.replace(leader)
        kafka.heal()
        leader.start()
        topic.await_replicas()
        demo.event(leader, "restarts, and discards the records that the new leader lacks")
        demo.node(leader, status="up")
        topic.state.show_partition()
        found = topic.close()
        demo.anomaly(found["present"] < found["count"], "{count} acknowledged, but only {present} present", **found)

        demo.clear()
        demo.part("The mechanism: followers fetch, and acks=all waits until they have the records")
        demo.wait_for(lambda: len(kafka.partition("orders").isr) == 3, "the replicas")
        topic = Topic(demo, kafka, "orders", acks="all", enable_idempotence=True)
        demo.say(
            "The leader pushes nothing. Each follower asks it with Fetch, and the offset in the request tells what "
            "that follower has."
        )
        demo.say(
            "The ISR is the set of in-sync replicas. The high watermark is the end of the shortest log among them."
        )
        topic.send()
        topic.flush()
        leader = kafka.leader_of("orders")
        events = topic.trace.take(lambda events: named(events, "ProduceResponse"))
        # The partition may have had another leader during part 1.
        topic.show([each for each in events if each.event.name != "Fetch" or each.receiver == leader.name])
        ends = list(kafka.log_end_offsets("orders").values())
        demo.check(
            ends == [topic.acknowledged] * 3,
            "{count} acknowledged, and every in-sync replica has them",
            count=topic.acknowledged,
        )
        topic.state.show_partition()

        demo.part("A fault: the failover of part 1, now with acks=all")
        leader = topic.cut_off_leader()
        topic.send()
        topic.show_until("Produce")
        demo.state(
            topic.acknowledged == BATCH, "No follower fetches the new records, so the leader does not acknowledge them"
        )
        topic.replace(leader)
        topic.flush()
        demo.say(
            "The producer sends them again. The ISR now has two replicas, which is enough for min.insync.replicas=2."
        )
        events = topic.trace.take(
            lambda events: any(each.event.fields["end"] == 2 * BATCH for each in named(events, "ProduceResponse"))
        )
        topic.show(
            named(events, "Produce")[-1:]
            + named(events, "FetchResponse", "Fetch")[-2:]
            + named(events, "ProduceResponse")[-1:]
        )
        found = topic.close()
        intact = found["present"] == found["count"] and not found["duplicates"]
        demo.check(intact, "{count} acknowledged, {present} present, {duplicates} duplicates", **found)
        topic.state.show_partition()

        demo.clear()
        demo.part("The limit: min.insync.replicas refuses writes when the ISR is too small")
        demo.wait_for(lambda: len(kafka.partition("payments").isr) == 2, "the replicas")
        topic = Topic(demo, kafka, "payments", acks="all", enable_idempotence=False, retries=0)
        demo.node(leader, status="down")
        demo.say(
            "acks=all waits only for the ISR, which could shrink to the leader alone. This topic has "
            "min.insync.replicas=3."
        )
        topic.send()
        with suppress(NotEnoughReplicasError):
            topic.flush()
        topic.show_until("ProduceResponse")
        found = topic.close()
        demo.check(
            not any(found.values()), "The leader stores and acknowledges nothing while too few replicas are in sync"
        )
    demo.say(
        "To test your own application, run quorate explore with the service kafka. If a producer has acks=0 or "
        "acks=1, the leader fails before its follower has the record."
    )
