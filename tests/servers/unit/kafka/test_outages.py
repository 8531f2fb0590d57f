"""Incidents after which intact replicas serve without an operator, on whole nodes in virtual time."""

import itertools

import pytest
from tests.servers.unit.kafka.client_requests import batch, create, produce
from tests.servers.unit.kafka.cluster_operations import (
    RECORDS,
    accept_losses,
    alter_config,
    create_filled_topic,
    folders,
    isolate,
    partition_state,
    read_records,
    rejoin_broker,
    restart,
    start_cluster,
)
from tests.servers.unit.kafka.quorum.test_voters import THREE, Edited
from tests.servers.unit.kafka.test_histories import (
    ALL,
    METADATA,
    assert_refuses,
    assert_replicated,
    kill_all,
    run,
    write,
)
from tests.servers.unit.kafka.test_lost_records import problems
from tests.support.kafka_nodes import CLUSTER_ID, Client, Nodes

from quorate.common.disk import Write
from quorate.servers.kafka.log.file_names import CLEAN_SHUTDOWN, HIGH_WATERMARKS, LOG, path_of
from quorate.servers.kafka.metadata.image import NO_LEADER, TOPIC
from quorate.servers.kafka.storage_format import FormatPlan

pytestmark = pytest.mark.slow
EVERYTHING = [*RECORDS, "new"]


def copy_folder(nodes: Nodes, node: int) -> dict[str, bytes]:
    files = nodes.files(node)
    return {name: bytes(files.files[f"t-0/{name}"].data) for name in files.list("t-0")}


def put_folder(nodes: Nodes, node: int, folder: dict[str, bytes]) -> None:
    nodes.mount(node, {})
    nodes.format(node, FormatPlan(CLUSTER_ID))
    nodes.files(node).make_folder("t-0")
    for name, data in folder.items():
        nodes.files(node).execute(Write(f"t-0/{name}", 0, [data]))


def lose_unsynced(nodes: Nodes, node: int, synced: dict[str, bytes]) -> None:
    files = nodes.files(node)
    for name in files.list("t-0"):
        files.remove(f"t-0/{name}")
    for name, data in synced.items():
        files.execute(Write(f"t-0/{name}", 0, [data]))


def crash(nodes: Nodes, *numbers: int) -> None:
    for node in numbers:
        nodes.kill(node)
        nodes.advance(12)


def assert_served(nodes: Nodes) -> None:
    nodes.advance(20)
    state = partition_state(nodes)
    assert state.leader >= 0, f"{state}"
    assert read_records(nodes) == EVERYTHING, f"{state}, status: {problems(nodes)!r}"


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


@pytest.mark.parametrize("absent", ALL)
def test_crash_of_all_nodes_does_not_wait_for_one_that_never_returns(absent: int) -> None:
    nodes = start_cluster()
    assignments = {"a": [1, 2, 3], "b": [2, 3, 1], "c": [3, 1, 2]}
    for name, replicas in assignments.items():
        create_filled_topic(nodes, replicas, name)
    kill_all(nodes)
    restart(nodes, *(node for node in ALL if node != absent))
    nodes.advance(20)
    assert [read_records(nodes, name) for name in assignments] == [RECORDS] * 3


def test_torn_write_does_not_make_a_partition_wait_for_a_node_that_never_returns() -> None:
    nodes = start_cluster()
    create_filled_topic(nodes, [1, 2, 3], configs={"min.insync.replicas": "2"})
    nodes.advance(6)
    kill_all(nodes)
    for node in (1, 2):
        files = nodes.files(node)
        newest = max(name for name in files.files if name.startswith("t-0/") and name.endswith(LOG))
        data = bytes(files.files[newest].data)
        files.execute(Write(newest, len(data), [len(RECORDS).to_bytes(8) + data[8:-8] + b"\xff" * 8]))
    run(nodes, 1, 2)
    nodes.advance(30)
    assert read_records(nodes) == RECORDS


def test_intact_node_that_is_silent_for_less_than_a_session_keeps_its_records() -> None:
    nodes = start_cluster()
    create_filled_topic(nodes, [1, 2, 3], configs={"min.insync.replicas": "2"})
    synced = {node: copy_folder(nodes, node) for node in (1, 2)}
    write(nodes, "new")
    isolate(nodes, 3)
    for node, folder in synced.items():
        nodes.kill(node)
        lose_unsynced(nodes, node, folder)
    for node in synced:
        nodes.start(node)
    nodes.advance(8.5)
    nodes.network.heal()
    assert_served(nodes)


def test_killed_leader_is_fenced_after_a_follower_that_lost_power_earlier() -> None:
    nodes = start_cluster(1, brokers=2, separate=True)
    create_filled_topic(nodes, [2, 3])
    nodes.advance(6)
    synced = copy_folder(nodes, 3)
    write(nodes, "new")
    isolate(nodes, 3)
    nodes.advance(3)
    crash(nodes, 2, 3)
    lose_unsynced(nodes, 3, synced)
    nodes.network.heal()
    run(nodes, 3)
    nodes.advance(30)
    run(nodes, 2)
    assert_served(nodes)


def test_restart_does_not_erase_the_checkpoint_that_shows_a_loss() -> None:
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3])
    synced = copy_folder(nodes, 2)
    write(nodes, "new")
    nodes.advance(6)
    crash(nodes, 3, 2)
    lose_unsynced(nodes, 2, synced)
    for _ in range(2):
        run(nodes, 2)
        nodes.advance(30)
        nodes.stop(2)
    run(nodes, 2, 3)
    assert_served(nodes)


def test_first_write_after_a_broker_has_stopped_needs_no_controller() -> None:
    nodes = with_a_stopped_follower()
    nodes.kill(1)
    assert produce(Client(nodes, 2), "t", batch("new"))["error_code"] == 0


def test_backup_over_a_stopped_follower_does_not_truncate_the_eligible_replicas() -> None:
    nodes = start_cluster(1, brokers=3)
    create_filled_topic(nodes, [2, 3, 4], configs={"min.insync.replicas": "2"})
    nodes.stop(4)
    backup = nodes.copy_volume(4)
    restart(nodes, 4)
    write(nodes, "new")
    for node in (4, 3, 2):
        nodes.stop(node)
    # As `cp -a` does, the restore leaves the marker of the latest clean shutdown.
    marker = nodes.files(4).files[CLEAN_SHUTDOWN]
    nodes.mount(4, backup)
    nodes.files(4).files[CLEAN_SHUTDOWN] = marker
    run(nodes, 4)
    nodes.advance(10)
    run(nodes, 3, 2)
    assert_served(nodes)


def test_replica_that_has_missed_a_record_does_not_lead() -> None:
    nodes = with_a_stopped_follower()
    write(nodes, "new")
    nodes.kill(2)
    restart(nodes, 3)
    assert partition_state(nodes).leader == NO_LEADER, "a replica without the last record leads"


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
    assert_replicated(nodes, EVERYTHING)
    assert "is left out" not in problems(nodes)


def test_partition_that_was_moved_to_a_new_disk_is_served() -> None:
    nodes = with_a_stopped_follower()
    write(nodes, "new")
    nodes.stop(2)
    put_folder(nodes, 2, copy_folder(nodes, 2))
    restart(nodes, 2)
    nodes.advance(10)
    assert read_records(nodes) == EVERYTHING
    restart(nodes, 3)
    assert_replicated(nodes, EVERYTHING)


def test_backup_of_a_folder_on_a_new_disk_does_not_truncate_the_intact_replica() -> None:
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3])
    backup = copy_folder(nodes, 2)
    write(nodes, "new")
    nodes.stop(3)
    crash(nodes, 2)
    put_folder(nodes, 2, backup)
    run(nodes, 2, 3)
    assert_served(nodes)


@pytest.mark.parametrize("order", [(3, 4), (4, 3)], ids=str)
def test_lost_leader_waits_for_all_replicas_and_the_most_complete_one_leads(order: tuple[int, int]) -> None:
    nodes = start_cluster(1, brokers=3)
    create_filled_topic(nodes, [2, 3, 4])
    nodes.stop(order[0])
    write(nodes, "new")
    nodes.stop(order[1])
    crash(nodes, 2)
    nodes.mount(2, {})
    run(nodes, 2, order[0])
    nodes.advance(60)
    assert "offline because broker 2 has lost records" in problems(nodes)
    run(nodes, order[1])
    assert_served(nodes)
    for node in (1, 2, 3, 4):
        nodes.stop(node)
    restart(nodes, 1, 2, 3, 4)
    assert "may have lost records: 1" in problems(nodes)
    accept_losses(nodes)
    assert_served(nodes)
    assert problems(nodes) == ""


@pytest.mark.parametrize("min_isr", ["1", "2"])
def test_leader_that_never_finished_its_recovery_does_not_count_as_complete(min_isr: str) -> None:
    nodes = start_cluster(1, brokers=3)
    create_filled_topic(nodes, [2, 3, 4], configs={"min.insync.replicas": min_isr})
    old = nodes.copy_volume(2)
    write(nodes, "new")
    nodes.advance(2)
    nodes.stop(4)
    crash(nodes, 3, 2)
    run(nodes, 3)
    nodes.stop(3)
    nodes.mount(2, old)
    nodes.start(2)
    nodes.until(lambda: partition_state(nodes).leader == 2)
    nodes.advance(1)
    nodes.stop(2)
    run(nodes, 4, 3, 2)
    assert_served(nodes)


def test_wrong_volume_does_not_disqualify_the_right_one() -> None:
    foreign = start_cluster(1, brokers=2, seed=7)
    create_filled_topic(foreign, [2, 3], "other")
    create(Client(foreign, 1), "more", num_partitions=30)
    foreign.advance(1)
    foreign.stop(2)
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3])
    write(nodes, "new")
    crash(nodes, 3)
    nodes.stop(2)
    right = nodes.copy_volume(2)
    nodes.mount(2, foreign.copy_volume(2))
    nodes.mount(3, {})
    run(nodes, 2, 3)
    assert_refuses(nodes, 2, "broker")
    crash(nodes, 2)
    nodes.stopped.clear()
    nodes.mount(2, right)
    run(nodes, 2)
    assert_served(nodes)


def test_lowered_min_isr_keeps_an_eligible_replica() -> None:
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3], configs={"min.insync.replicas": "2"})
    write(nodes, "new")
    nodes.stop(3)
    crash(nodes, 2)
    alter_config(nodes, TOPIC, "t", "min.insync.replicas", "1")
    nodes.mount(2, {})
    run(nodes, 2, 3)
    assert_served(nodes)


def test_follower_without_its_folder_does_not_displace_the_intact_leader() -> None:
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3])
    write(nodes, "new")
    nodes.stop(3)
    crash(nodes, 2)
    for name in nodes.files(3).list("t-0"):
        if name.endswith(".log"):
            nodes.files(3).remove(f"t-0/{name}")
    run(nodes, 3)
    run(nodes, 2)
    assert_served(nodes)


@pytest.mark.parametrize("has_checkpoint", [True, False])
def test_follower_with_an_emptied_folder_does_not_truncate_the_intact_leader(has_checkpoint: bool) -> None:
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3])
    write(nodes, "new")
    nodes.stop(3)
    crash(nodes, 2)
    for name in nodes.files(3).list("t-0"):
        nodes.files(3).remove(f"t-0/{name}")
    if not has_checkpoint:
        nodes.files(3).remove(HIGH_WATERMARKS)
    run(nodes, 3)
    nodes.advance(10)
    run(nodes, 2)
    assert_served(nodes)


def test_founder_that_is_restored_to_before_the_growth_stops() -> None:
    nodes = Edited([1], dynamic=True)
    old = nodes.copy_volume(1)
    for node in (2, 3):
        nodes.edit(node, THREE, auto_join=True)
        nodes.format(node, FormatPlan(CLUSTER_ID))
    nodes.run((2, 3), THREE, auto_join=True)
    nodes.until(lambda: sorted(nodes.voters()) == list(THREE))
    nodes.kill(1)
    nodes.advance(5)
    nodes.run((1,), THREE)
    for node in THREE:
        nodes.kill(node)
    nodes.run(THREE, THREE)
    nodes.kill(1)
    nodes.advance(5)
    nodes.mount(1, old)
    nodes.run((1,), THREE)
    nodes.advance(20)
    running = {number: node for number, node in nodes.nodes.items() if number not in nodes.stopped}
    seen = {number: (nodes.voters(number), node.problem, nodes.pending(number)) for number, node in running.items()}
    assert list(nodes.stopped) == [1], f"{seen}"


def test_lowered_min_isr_does_not_elect_a_replica_that_has_missed_a_record() -> None:
    nodes = start_cluster(1, brokers=3)
    create_filled_topic(nodes, [2, 3, 4], configs={"min.insync.replicas": "2"})
    nodes.stop(4)
    nodes.stop(3)
    alter_config(nodes, TOPIC, "t", "min.insync.replicas", "1")
    nodes.advance(1)
    write(nodes, "new")
    crash(nodes, 2)
    run(nodes, 3, 4)
    run(nodes, 2)
    assert_served(nodes)


@pytest.mark.parametrize("seed", range(4))
def test_damaged_follower_still_replaces_a_leader_that_has_lost_its_end(seed: int) -> None:
    nodes = start_cluster(1, brokers=2, seed=seed)
    create_filled_topic(nodes, [2, 3], configs={"min.insync.replicas": "2"})
    crash(nodes, 3)
    nodes.stop(2)
    nodes.files(3).remove(path_of("t-0", 1, LOG))
    nodes.files(2).remove(path_of("t-0", 3, LOG))
    run(nodes, 3)
    run(nodes, 2)
    nodes.advance(30)
    assert read_records(nodes) == RECORDS
