"""Incidents after which intact replicas serve without an operator (decision 51), on whole nodes in virtual time."""

import itertools

import pytest
from tests.support.kafka_nodes import CLUSTER_ID, Client, Nodes
from tests.unit.kafka.client_requests import create
from tests.unit.kafka.cluster_operations import (
    RECORDS,
    create_filled_topic,
    folders,
    partition_state,
    read_records,
    rejoin_broker,
    restart,
    start_cluster,
)
from tests.unit.kafka.test_histories import ALL, METADATA, assert_refuses, assert_replicated, kill_all, run, write
from tests.unit.kafka.test_lost_records import problems

from quorate.common.disk import Write
from quorate.kafka.log.file_names import LOG, path_of
from quorate.kafka.metadata.image import NO_LEADER
from quorate.kafka.storage_format import FormatPlan

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("order", list(itertools.permutations(ALL)), ids=str)
def test_crash_of_all_nodes_with_one_lost_disk(order: tuple[int, ...]) -> None:
    nodes = start_cluster()
    assignments = {"a": [1, 2, 3], "b": [2, 3, 1], "c": [3, 1, 2]}
    for name, replicas in assignments.items():
        create_filled_topic(nodes, replicas, name)
    kill_all(nodes)
    nodes.mount(3, {})
    for node in order:
        run(nodes, node)
    nodes.advance(10)
    assert ([read_records(nodes, name) for name in assignments], problems(nodes)) == ([RECORDS] * 3, "")


def with_a_stopped_follower() -> Nodes:
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3])
    nodes.stop(3)
    nodes.advance(20)
    return nodes


def test_replica_that_has_missed_no_record_replaces_a_leader_that_never_returns() -> None:
    nodes = with_a_stopped_follower()
    nodes.kill(2)
    restart(nodes, 3)
    assert read_records(nodes) == RECORDS


def test_replica_that_has_missed_a_record_does_not_lead() -> None:
    nodes = with_a_stopped_follower()
    write(nodes, "new")
    nodes.kill(2)
    restart(nodes, 3)
    assert partition_state(nodes).leader == NO_LEADER, "a replica without the last record leads"


def test_replica_that_repairs_its_log_no_longer_counts_as_complete() -> None:
    nodes = with_a_stopped_follower()
    nodes.files(3).remove(path_of("t-0", 1, LOG))
    nodes.network.block(nodes.machines[2], nodes.machines[3])
    restart(nodes, 3)
    nodes.kill(2)
    nodes.advance(15)
    assert partition_state(nodes).leader == NO_LEADER


def test_lost_leader_does_not_wait_for_a_replica_that_was_out_of_sync() -> None:
    nodes = start_cluster(1, brokers=3)
    create_filled_topic(nodes, [2, 3, 4])
    nodes.stop(4)
    write(nodes, "new")
    for node in (3, 2):
        nodes.kill(node)
        nodes.advance(15)
    nodes.mount(2, {})
    restart(nodes, 2, 3)
    nodes.advance(15)
    assert read_records(nodes) == [*RECORDS, "new"]


@pytest.mark.parametrize("is_controller", [True, False])
def test_node_with_the_newest_snapshot_stops_only_itself(is_controller: bool) -> None:
    nodes = start_cluster() if is_controller else start_cluster(1, brokers=2)
    create_filled_topic(nodes, [1, 2, 3])
    snapshots = {node: nodes.copy_volume(node) for node in (1, 2)}
    create(Client(nodes, 1), "later", num_partitions=1)
    nodes.advance(1)
    kill_all(nodes)
    for node, snapshot in snapshots.items():
        nodes.mount(node, snapshot)
    restart(nodes, 1, 2)
    run(nodes, 3)
    assert_refuses(nodes, 3, "controller" if is_controller else "broker")
    nodes.kill(3)
    nodes.advance(20)
    assert (list(nodes.stopped), read_records(nodes), folders(nodes, 3)) == ([3], RECORDS, ["t-0"])
    assert "3 is left out" in problems(nodes)
    write(nodes, "new")
    if is_controller:
        nodes.mount(3, {}, METADATA)
    rejoin_broker(nodes, 3)
    restart(nodes, 3)
    assert_replicated(nodes, [*RECORDS, "new"])
    assert "is left out" not in problems(nodes)


def test_partition_that_was_moved_to_a_new_disk_is_served() -> None:
    nodes = with_a_stopped_follower()
    write(nodes, "new")
    nodes.stop(2)
    old = nodes.files(2)
    nodes.mount(2, {})
    nodes.format(2, FormatPlan(CLUSTER_ID))
    nodes.files(2).make_folder("t-0")
    for name in old.list("t-0"):
        nodes.files(2).execute(Write(f"t-0/{name}", 0, [bytes(old.files[f"t-0/{name}"].data)]))
    restart(nodes, 2)
    nodes.advance(5)
    assert read_records(nodes) == [*RECORDS, "new"]
    restart(nodes, 3)
    assert_replicated(nodes, [*RECORDS, "new"])
