"""One broker's CPU time for two requests whose cost grows with the partitions: Metadata, and a consumer's join.

One client asks again and again for the metadata of an unchanged topic with one replica. Then a group of 500 members
subscribes to that topic, using the consumer protocol (KIP-848). In each round, ten new members join with a subscription
to one additional topic, as in a rolling deployment. The CPU time for these joins is counted until the group has its new
assignment, and includes over a second in which the broker is otherwise idle. The table shows that time per new member.
"""

import itertools
import time
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

from tests.support.kafka_wire import Wire
from tests.support.processes import wait_until

from benchmarks.comparison import Sample
from benchmarks.kafka import raw
from benchmarks.kafka.cluster import TIMEOUT, Bench, ClusterUnderTest
from quorate.servers.kafka.protocol import Api, decode_response

_PARTITIONS = 1000
_EXTRA_PARTITIONS = 20
_MEMBERS = 500
_JOINS = 10
_ASSIGNMENT_INTERVAL_SECONDS = 1.05
"""A coordinator may compute only one assignment per second."""
_BACKGROUND_SECONDS = 0.25
_RETRIED = (14, 15, 16)
"""COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE and NOT_COORDINATOR."""


def metadata(bench: Bench) -> Iterator[Sample]:
    """Measure both requests with the same topic."""
    comparison, targets = bench.comparison, bench.shared
    partitions, members = comparison.size(_PARTITIONS), comparison.size(_MEMBERS)
    with ExitStack() as stack:
        wide, extra = (
            {kind: stack.enter_context(target.topic(count, replicated=False)) for kind, target in targets.items()}
            for count in (partitions, _EXTRA_PARTITIONS)
        )

        def describe(kind: str) -> float:
            return _describe(targets[kind], wide[kind], partitions, comparison.seconds / 3)

        bench.warm_up(describe, 0.02)
        for kind in comparison.schedule():
            yield Sample(kind, {f"Metadata for {partitions:,} partitions (CPU ms)": describe(kind)})
        groups = {kind: _Group(target, stack.enter_context(target.connect())) for kind, target in targets.items()}
        for kind, group in groups.items():
            group.join(members, [wide[kind]])

        def join(kind: str) -> float:
            return groups[kind].join(_JOINS, [wide[kind], extra[kind]])

        bench.warm_up(join, 0.02)
        for kind in comparison.schedule():
            yield Sample(kind, {f"joining a group of {members} with another subscription (CPU ms)": join(kind)})


def _describe(target: ClusterUnderTest, topic: str, partitions: int, seconds: float) -> float:
    """Return the CPU milliseconds per Metadata request."""
    request = raw.frame(Api.METADATA, 12, topics=[{"name": topic}])
    with target.connect() as wire:
        cpu, end, count = target.stopwatch(target.first), time.monotonic() + seconds, 0
        while not count or time.monotonic() < end:
            wire.send_frame(request)
            response = wire.frame()
            count += 1
        used = cpu()
    (described,) = decode_response(Api.METADATA, 12, response)[1]["topics"]
    if len(described["partitions"]) != partitions:
        raise RuntimeError(f"Metadata lists {len(described['partitions'])} partitions, expected {partitions}")
    return used / count * 1000


class _Group:
    """A group of the consumer protocol (KIP-848), whose coordinator is the first broker."""

    def __init__(self, target: ClusterUnderTest, wire: Wire) -> None:
        self._target = target
        self._wire = wire
        self._members = itertools.count()
        names = (f"group-{number}" for number in itertools.count())

        def try_next_name() -> bool:
            self._name = next(names)
            found = raw.call(wire, Api.FIND_COORDINATOR, 3, key=self._name, key_type=0)
            return not found["error_code"] and found["node_id"] == target.first.number

        wait_until(try_next_name, TIMEOUT, "the first broker coordinates a group")

    def join(self, count: int, topics: list[str]) -> float:
        """Add members. Return the CPU milliseconds per member, including an assignment that the coordinator defers."""
        cpu = self._target.stopwatch(self._target.first)
        for _ in range(count):
            member = f"member-{next(self._members)}"
            fields = {"rebalance_timeout_ms": 300_000, "subscribed_topic_names": topics, "topic_partitions": []}
            epoch = self._heartbeat(member, 0, **fields)
        time.sleep(_ASSIGNMENT_INTERVAL_SECONDS)
        for _ in range(int(TIMEOUT / _BACKGROUND_SECONDS)):
            epoch = self._heartbeat(member, epoch)
            time.sleep(_BACKGROUND_SECONDS)
            used = cpu()
            (group,) = raw.call(self._wire, Api.CONSUMER_GROUP_DESCRIBE, 0, group_ids=[self._name])["groups"]
            if group["members"] and group["assignment_epoch"] == group["group_epoch"]:
                return used / count * 1000
        raise RuntimeError(f"{self._name} has no assignment for its epoch after {TIMEOUT} s")

    def _heartbeat(self, member: str, epoch: int, **fields: Any) -> int:
        """Return the member's new epoch."""
        fields |= {"group_id": self._name, "member_id": member, "member_epoch": epoch}
        response: dict[str, Any] = {}

        def is_answered() -> bool:
            response.update(raw.call(self._wire, Api.CONSUMER_GROUP_HEARTBEAT, 1, **fields))
            return response["error_code"] not in _RETRIED

        wait_until(is_answered, TIMEOUT, f"the coordinator of {self._name} responds")
        if response["error_code"]:
            raise RuntimeError(f"ConsumerGroupHeartbeat failed: {response}")
        return int(response["member_epoch"])
