"""The growth of a Kafka cluster of three with the number of groups.

Each group has committed offsets for two partitions, and no members.
"""

import contextlib
import itertools
import time
from collections.abc import Iterator
from pathlib import Path

from tests.support.kafka import Cluster, Node
from tests.support.kafka_wire import Wire
from tests.support.processes import wait_until

from benchmarks.growth.kafka_cluster import create_topic, delete_topics, request, running
from benchmarks.growth.measurement import TIMEOUT_S, Measurement
from quorate.kafka.coordinator.internal_topics import OFFSETS_TOPIC, partition_of

UNIT = "groups"
SIZES = (500, 5_000, 50_000)
_SHARDS = 50
_BACKGROUND_S = 2
_SETTINGS = {"offsets.retention.check.interval.ms": str(1000 * _BACKGROUND_S)}
_CONNECTIONS = 16
"""Each has one commit in flight."""


def measure(measurement: Measurement, folder: Path) -> None:
    groups = [f"group-{number}" for number in range(measurement.size)]
    with running(measurement, folder, _SETTINGS) as cluster:

        def listed(*nodes: Node) -> None:
            wait_until(lambda: _count(*nodes) == len(groups), TIMEOUT_S, "all groups are listed")

        create_topic(cluster, "topic", 2)
        wait_until(
            lambda: request(cluster.nodes[0], "FindCoordinator", 3, key="any", key_type=0)["error_code"] == 0,
            TIMEOUT_S,
            f"{OFFSETS_TOPIC} exists",
        )
        cluster.wait_for_topic(OFFSETS_TOPIC)
        with measurement.phase("committing"):
            pending = groups
            while pending := [*_commit(cluster, pending)]:
                time.sleep(0.1)
        measurement.record_memory()
        with measurement.phase("ListGroups"):
            listed(*cluster.nodes)
        with measurement.phase("checking for expired offsets"):
            time.sleep(_BACKGROUND_S + 0.5)
        *others, victim = cluster.nodes
        with measurement.phase("failover"):
            victim.kill()
            listed(*others)
        with measurement.restarting(victim.process):
            # It has no groups until it leads its partitions again.
            wait_until(lambda: _elect_preferred_leaders(others[0]), TIMEOUT_S, "the preferred leaders are back")
            wait_until(lambda: _count(victim) > 0, TIMEOUT_S, "the restarted broker has loaded its groups")
            listed(*cluster.nodes)
        with measurement.phase("deleting the topic, and so all groups"):
            delete_topics(cluster, ["topic"])
            wait_until(lambda: _count(*cluster.nodes) == 0, TIMEOUT_S, "all groups have expired")


def _commit(cluster: Cluster, groups: list[str]) -> Iterator[str]:
    """Commit offsets for each group, and yield the groups for which that failed."""
    (topic,) = request(cluster.nodes[0], "Metadata", 9, topics=[{"name": OFFSETS_TOPIC}])["topics"]
    leaders = {row["partition_index"]: row["leader_id"] for row in topic["partitions"]}
    # The groups of one shard go together, so that their commits share batches.
    shards = {group: partition_of(group, _SHARDS) for group in groups}
    ordered = sorted(groups, key=shards.__getitem__)
    topics = [{"name": "topic", "partitions": [{"partition_index": each, "committed_offset": 1} for each in (0, 1)]}]
    for shard, names in itertools.groupby(ordered, shards.__getitem__):
        if leaders[shard] < 0:
            yield from names
            continue
        node = cluster.node(leaders[shard])
        with contextlib.ExitStack() as stack:
            wires = [stack.enter_context(Wire(node.host, node.port, TIMEOUT_S)) for _ in range(_CONNECTIONS)]
            while sent := [*zip(wires, names, strict=False)]:
                for wire, group in sent:
                    wire.send("OffsetCommit", 8, group_id=group, generation_id_or_member_epoch=-1, topics=topics)
                for wire, group in sent:
                    if any(row["error_code"] for row in wire.response("OffsetCommit", 8)["topics"][0]["partitions"]):
                        yield group


def _count(*nodes: Node) -> int:
    """Return the number of groups on these brokers, or -1 while one of them is loading."""
    responses = [request(node, "ListGroups", 4) for node in nodes]
    return -1 if any(one["error_code"] for one in responses) else sum(len(one["groups"]) for one in responses)


def _elect_preferred_leaders(node: Node) -> bool:
    """Return True if every partition already has its preferred leader."""
    response = request(node, "ElectLeaders", 2, election_type=0, topic_partitions=None, timeout_ms=60_000)
    return not response["error_code"] and not any(
        topic["partition_result"] for topic in response["replica_election_results"]
    )
