"""Kafka's replication: a record is committed when all in-sync replicas (the ISR) have it.

The high watermark is the offset below which all in-sync replicas have the records. Consumers read no further.
"""

from typing import Any

from kafka import KafkaProducer

from quorate.common.time_units import SECOND
from quorate.demos.kafka_state import KafkaState
from quorate.demos.narration import TIMEOUT, Demo
from quorate.testing import Cluster, KafkaService

BATCH = 100


class Topic:
    """A topic with one partition, and its producer."""

    def __init__(self, demo: Demo, kafka: KafkaService, name: str, acks: int | str) -> None:
        self.demo, self.kafka, self.name, self.acks = demo, kafka, name, acks
        settings = {"acks": acks, "enable_idempotence": acks == "all", "linger_ms": 50}
        self.producer = KafkaProducer(**kafka.kafka_python_config(), **settings)
        self.futures: list[Any] = []
        kafka.create_topic(name, partitions=1, config={"min.insync.replicas": 2})
        self.state = KafkaState(demo, kafka, name)
        self.state.show_leader(kafka.leader_of(name))
        demo.node("producer", facts={"acks": acks})

    def send(self) -> None:
        """Send a batch of numbered records, and return when they begin to reach the leader."""
        before = len(self.futures)
        for _ in range(BATCH):
            self.futures.append(self.producer.send(self.name, b"%d" % len(self.futures)))
        self.demo.wait_for(lambda: max(self.kafka.log_end_offsets(self.name).values()) > before, "the leader")

    def flush(self) -> None:
        """Wait until all records are acknowledged."""
        for future in self.futures:
            future.get(TIMEOUT / SECOND)

    def await_replicas(self) -> None:
        def in_sync() -> bool:
            partition, ends = self.kafka.partition(self.name), self.kafka.log_end_offsets(self.name)
            return len(partition.isr) == 3 and list(ends.values()) == [partition.end_offset] * 3

        self.demo.wait_for(in_sync, "the replicas")

    def show(self) -> tuple[int, list[int]]:
        """Print the partition's state. Return the number of acknowledged records, and each replica's log end offset."""
        acknowledged = sum(future.succeeded() for future in self.futures)
        partition, ends = self.kafka.partition(self.name), self.kafka.log_end_offsets(self.name)
        self.state.show_logs(self.kafka.leader_of(self.name))
        self.demo.event(
            self.name,
            "log ends {ends}  ISR {isr:5}  high watermark {watermark}  acknowledged {acknowledged}",
            ends=" ".join(f"{ends.get(number, '-'):>3}" for number in (1, 2, 3)),
            isr=",".join(map(str, sorted(partition.isr))),
            watermark=partition.end_offset,
            acknowledged=acknowledged,
        )
        self.state.show_isr(partition.isr, partition.end_offset or 0)
        self.demo.node("producer", facts={"sent": len(self.futures), "acknowledged": acknowledged})
        return acknowledged, list(ends.values())

    def close(self) -> dict[str, int]:
        """Close the producer, and count the records."""
        self.producer.close()
        values = [record.value for record in self.kafka.records(self.name)]
        acknowledged = sum(future.succeeded() for future in self.futures)
        return {"count": acknowledged, "present": len(set(values)), "duplicates": len(values) - len(set(values))}


def lose_the_leader(demo: Demo, kafka: KafkaService, topic: Topic) -> None:
    """Send a batch to a leader that its followers cannot reach, and then kill that leader."""
    leader = kafka.leader_of(topic.name)
    demo.fault(leader, "the leader is cut off from its followers")
    kafka.cut(leader)
    demo.node(leader, status="cut off")
    topic.send()
    if topic.acks == 1:
        topic.flush()
    acknowledged, ends = topic.show()
    if topic.acks == "all":
        demo.state(acknowledged < max(ends), "The leader has new records, but does not acknowledge them yet")
    demo.fault(leader, "the leader is killed with SIGKILL")
    leader.kill()
    demo.node(leader, status="down", leads=False)
    demo.event(kafka.leader_of(topic.name), "is the new leader, elected from the ISR")
    topic.state.show_leader(kafka.leader_of(topic.name))
    topic.flush()  # The producer sends its unacknowledged records to the new leader.
    topic.show()
    kafka.heal()
    leader.start()
    topic.await_replicas()
    demo.event(leader, "has restarted, and must make its log equal to the new leader's")
    demo.node(leader, status="up")
    topic.show()


def run(demo: Demo) -> None:
    with Cluster(kafka=3) as cluster:
        kafka = cluster.kafka

        demo.part("Without it: acks=1 does not wait for the followers")
        demo.say("A producer sends {count} records at a time to the topic clicks.", count=BATCH)
        demo.say("With acks=1, the leader acknowledges a record as soon as it has the record itself.")
        demo.say("The three numbers after 'log ends' show how many records brokers 1, 2 and 3 have.")
        demo.say("The ISR lists the in-sync replicas. The lowest log end among them is the high watermark.")
        topic = Topic(demo, kafka, "clicks", acks=1)
        topic.send()
        topic.flush()
        topic.await_replicas()
        topic.show()
        lose_the_leader(demo, kafka, topic)
        found = topic.close()
        demo.anomaly(found["present"] < found["count"], "{count} acknowledged, but only {present} present", **found)

        demo.clear()
        demo.part("The mechanism: acks=all waits until the high watermark has passed the record")
        demo.say("On the topic orders, the leader acknowledges a record only when the whole ISR has it.")
        topic = Topic(demo, kafka, "orders", acks="all")
        topic.send()
        topic.flush()
        topic.show()
        demo.say("A follower that stops fetching holds the high watermark back, until it leaves the ISR.")
        follower = next(broker for broker in kafka.followers if broker != kafka.leader_of("orders"))
        demo.fault(follower, "is cut off from the other members")
        kafka.cut(follower)
        demo.node(follower, status="cut off")
        topic.send()
        acknowledged, ends = topic.show()
        demo.state(acknowledged < max(ends), "The leader has new records, but does not acknowledge them yet")
        topic.flush()
        acknowledged, ends = topic.show()
        text = "Writes go on: {count} acknowledged, while the replica outside the ISR has {least}"
        demo.check(acknowledged > min(ends), text, count=acknowledged, least=min(ends))
        kafka.heal()
        topic.await_replicas()
        demo.event(follower, "is connected again, and must catch up to rejoin the ISR")
        demo.node(follower, status="up")
        topic.show()

        demo.part("A fault: the failover of part 1, now with acks=all")
        demo.say("The leader acknowledges nothing alone, so the producer sends the records again.")
        lose_the_leader(demo, kafka, topic)
        found = topic.close()
        intact = found["present"] == found["count"] and not found["duplicates"]
        demo.check(intact, "{count} acknowledged, {present} present, {duplicates} duplicates", **found)
