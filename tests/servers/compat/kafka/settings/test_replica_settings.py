"""``min.insync.replicas`` and ``unclean.leader.election.enable`` take effect on both topologies, from every source."""

from contextlib import closing
from pathlib import Path

import pytest
from tests.servers.compat.kafka.settings.dynamic_changes import alter
from tests.servers.compat.kafka.settings.topologies import combined_in_ci
from tests.servers.integration.kafka.raw_requests import Topic, configure
from tests.support.kafka import OURS, Cluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.servers.kafka.metadata.image import BROKER, TOPIC
from quorate.servers.kafka.protocol import ErrorCode

MIN_ISR, UNCLEAN = "min.insync.replicas", "unclean.leader.election.enable"
INTERVAL = "unclean.leader.election.interval.ms"


def three_brokers(folder: Path, controllers: int, settings: dict[str, str]) -> Cluster:
    """Return a cluster whose quorum does not depend on brokers 2 and 3."""
    cluster = Cluster(OURS, folder, 3, settings, controllers=controllers)
    first = cluster.node(1)
    for node in () if controllers else cluster.nodes:
        configure(node, {"controller.quorum.voters": f"1@{first.host}:{first.controller_port}"})
        if node is not first:
            configure(node, {"process.roles": "broker", "listeners": f"PLAINTEXT://{node.address}"})
    return cluster


@pytest.mark.setting(MIN_ISR, UNCLEAN, INTERVAL)
@combined_in_ci
def test_minimum_isr_and_unclean_election(tmp_path: Path, controllers: int) -> None:
    with closing(three_brokers(tmp_path, controllers, {MIN_ISR: "2", UNCLEAN: "true", INTERVAL: "100"})) as cluster:
        cluster.start()
        cluster.serving()
        observer, leader, follower = cluster.nodes
        own: dict[str, dict[str, object]] = {
            "inherited": {},
            "unclean": {MIN_ISR: 1},
            "clean": {MIN_ISR: 1, UNCLEAN: "false"},
            "altered": {MIN_ISR: 1, UNCLEAN: "false"},
        }
        topics = {name: Topic(leader, name).create(settings, replicas=[2, 3]) for name, settings in own.items()}

        def state(name: str) -> tuple[int, list[int]]:
            [partition] = Topic(observer, name).partitions()
            return partition["leader_id"], partition["isr_nodes"]

        def wait_for_code(name: str, code: ErrorCode) -> None:
            wait_until(lambda: topics[name].produce() == code, TIMEOUT_S, f"{name} responds with {code.name}")

        for name in topics:
            cluster.wait_for_topic(name)
        assert follower.stop() == 0
        wait_until(lambda: all(state(name) == (2, [2]) for name in topics), TIMEOUT_S, "the follower has left")
        wait_for_code("inherited", ErrorCode.NOT_ENOUGH_REPLICAS)
        for name in ("unclean", "clean", "altered"):
            wait_for_code(name, ErrorCode.NONE)
        alter(leader, BROKER, "", {MIN_ISR: 1})
        wait_for_code("inherited", ErrorCode.NONE)
        alter(leader, TOPIC, "inherited", {MIN_ISR: 2})
        wait_for_code("inherited", ErrorCode.NOT_ENOUGH_REPLICAS)

        leader.kill()
        follower.start()
        wait_until(lambda: state("unclean") == (3, [3]), TIMEOUT_S, "an unclean election")
        assert [state(name)[0] for name in ("clean", "altered")] == [-1, -1]
        alter(observer, TOPIC, "altered", {UNCLEAN: "true"})
        wait_until(lambda: state("altered") == (3, [3]), TIMEOUT_S, "an unclean election after the change")
        assert state("clean")[0] == -1
