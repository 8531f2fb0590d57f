"""Tests that brokers never mix two histories of the metadata, on whole nodes in virtual time."""

import re

import pytest
from tests.servers.unit.kafka.client_requests import batch, create, produce, values
from tests.servers.unit.kafka.cluster_operations import (
    RECORDS,
    create_filled_topic,
    folders,
    isolate,
    log_of,
    partition_state,
    read_records,
    rejoin_broker,
    restart,
    start_cluster,
)
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.controller import metadata_fetch
from quorate.servers.kafka.log.file_names import LOG, METADATA_POSITION, REJOINED
from quorate.servers.kafka.metadata.position import unpack_position_file
from quorate.servers.kafka.quorum import member

ALL = (1, 2, 3)
METADATA = f"data/{member.FOLDER}"


def kill_all(nodes: Nodes) -> None:
    for node in [*nodes.nodes]:
        nodes.kill(node)
    nodes.stopped.clear()


def run(nodes: Nodes, *numbers: int) -> None:
    """Start nodes that may refuse to serve."""
    for node in numbers:
        nodes.start(node)
    nodes.advance(5)


def write(nodes: Nodes, *records: str) -> None:
    client = Client(nodes, partition_state(nodes).leader)
    for record in records:
        assert produce(client, "t", batch(record))["error_code"] == 0


def assert_refuses(nodes: Nodes, node: int, role: str) -> None:
    assert re.search(f"two histories.*quorate rejoin kafka-{role}", nodes.stopped.get(node, "")), f"{node} runs on"


def assert_replicated(nodes: Nodes, records: list[str]) -> None:
    """Assert that all replicas get in sync, and that the files of each have exactly these records."""
    nodes.until(lambda: len(partition_state(nodes).isr) == len(partition_state(nodes).replicas))
    nodes.advance(1)
    assert not nodes.stopped
    assert read_records(nodes) == records
    for node in partition_state(nodes).replicas:
        files = nodes.files(node)
        segments = [files.files[f"t-0/{name}"].data for name in files.list("t-0") if name.endswith(LOG)]
        assert values(b"".join(segments)) == records, f"the log of broker {node} has diverged"
    assert not any(REJOINED in nodes.files(node).list("t-0") for node in partition_state(nodes).replicas)


# ---- conflicts


@pytest.mark.slow
@pytest.mark.parametrize("grown", [False, True], ids=["behind", "grown past the broker"])
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
def test_broker_stops_under_a_restored_controller(grown: bool, restarts: bool) -> None:
    nodes = start_cluster(1, brokers=1, metadata_log_max_record_bytes_between_snapshots=1)
    nodes.stop(1)
    old = nodes.copy_volume(1)
    restart(nodes, 1)
    create_filled_topic(nodes, [2])
    isolate(nodes, 2)
    nodes.kill(1)
    current = nodes.copy_volume(1)
    nodes.mount(1, old)
    restart(nodes, 1)
    if grown:
        create(Client(nodes, 1), "later", num_partitions=40)
        nodes.stop(1)
        restart(nodes, 1)  # It now has a snapshot, and no entries to serve.
    if restarts:
        nodes.kill(2)
        nodes.start(2)
    nodes.network.heal()
    nodes.advance(10)
    assert folders(nodes, 2) == ["t-0"], "the partition is gone"
    assert "later" not in nodes.nodes[2].metadata.image.topics
    assert_refuses(nodes, 2, "broker")
    kill_all(nodes)
    nodes.mount(1, current)
    restart(nodes, 1, 2)
    assert_replicated(nodes, RECORDS)


@pytest.mark.slow
@pytest.mark.parametrize("mistake", ["empty", "old"])
def test_majority_with_wrong_volumes_does_not_change_the_third_node(mistake: str) -> None:
    nodes = start_cluster(min_insync_replicas=2)
    kill_all(nodes)
    wrong = {node: nodes.copy_volume(node) if mistake == "old" else {} for node in (1, 2)}
    restart(nodes, *ALL)
    create_filled_topic(nodes, [3, 1, 2])
    kill_all(nodes)
    current = {node: nodes.copy_volume(node) for node in (1, 2)}
    for node in (1, 2):
        nodes.mount(node, wrong[node])
    for number in range(3):
        restart(nodes, 1, 2)
        create(Client(nodes, 1), f"other-{number}", num_partitions=10)
        kill_all(nodes)
    run(nodes, *ALL)
    assert_refuses(nodes, 3, "controller")
    assert list(nodes.stopped) == [3]
    kill_all(nodes)
    for node in (1, 2):
        nodes.mount(node, current[node])
    restart(nodes, *ALL)
    assert_replicated(nodes, RECORDS)


def test_one_directory_of_another_history_stops_the_broker() -> None:
    other, nodes = (start_cluster(1, seed=seed, brokers=1, log_dirs=("one", "two")) for seed in (1, 2))
    for name in ("a", "t"):
        create_filled_topic(other, [2], name)
    other.kill(2)
    nodes.stop(2)
    nodes.mount(2, other.copy_volume(2, "two"), "two")
    run(nodes, 2)
    assert_refuses(nodes, 2, "broker")
    assert ") in two, and " in nodes.stopped[2]
    assert folders(nodes, 2, "two") == ["t-0"]


def test_position_is_durable_before_a_log_is_written() -> None:
    nodes = start_cluster(1, brokers=1)
    create(Client(nodes, 2), "t", num_partitions=-1, assignments=[{"partition_index": 0, "broker_ids": [2]}])
    nodes.until(lambda: bool(folders(nodes, 2)))
    disk = nodes.files(2).durable()
    stored = unpack_position_file(disk.read(METADATA_POSITION)) if disk.exists(METADATA_POSITION) else None
    assert stored == nodes.nodes[2].metadata.position, "the position is not durable"


def test_broker_with_a_damaged_position_is_known_by_its_directory() -> None:
    nodes = start_cluster(1, brokers=1)
    create_filled_topic(nodes, [2])
    nodes.stop(2)
    nodes.files(2).files[METADATA_POSITION].data[3] ^= 1
    restart(nodes, 2)
    assert_replicated(nodes, RECORDS)


def test_position_follows_metadata_that_comes_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metadata_fetch, "PART_BYTES", 100)
    nodes = start_cluster(1, brokers=1)
    create_filled_topic(nodes, [2])
    nodes.stop(2)
    nodes.start(2)
    metadata = nodes.nodes[2].metadata
    nodes.until(lambda: metadata.position.offset != metadata.image.offset or 2 in nodes.ready)
    assert metadata.position == nodes.nodes[1].metadata.position


# ---- after a rejoin


@pytest.mark.slow
@pytest.mark.parametrize("order", [(1, 2, 3), (3, 2, 1), (2, 1, 3)], ids=str)
def test_most_complete_replica_leads_on_older_metadata(order: tuple[int, ...]) -> None:
    """The backup has broker 1 as the leader, but that broker lacks the last records."""
    nodes = start_cluster(min_insync_replicas=2)
    create_filled_topic(nodes, [1, 2, 3])
    kill_all(nodes)
    backup = {node: nodes.copy_volume(node, METADATA) for node in ALL}
    restart(nodes, *ALL)
    nodes.stop(1)
    nodes.advance(5)
    write(nodes, "new")
    epoch = partition_state(nodes).leader_epoch
    kill_all(nodes)
    for node in ALL:
        nodes.mount(node, backup[node], METADATA)
        rejoin_broker(nodes, node)
    for node in order:
        run(nodes, node)
    assert_replicated(nodes, [*RECORDS, "new"])
    assert partition_state(nodes).leader_epoch > epoch
    write(nodes, "last")
    kill_all(nodes)
    restart(nodes, *ALL)
    assert_replicated(nodes, [*RECORDS, "new", "last"])


@pytest.mark.slow
@pytest.mark.parametrize("order", [(2, 3, 4), (4, 3, 2)], ids=["first", "last"])
@pytest.mark.parametrize("stale", ["stays down", "leads", "writes", "is emptied"])
def test_runbook_keeps_the_records_that_a_stale_broker_lacks(stale: str, order: tuple[int, ...]) -> None:
    """Broker 2 is in the ISR of the backup, and was down from then on. So it is the only one that does not complain."""
    nodes = start_cluster(1, brokers=3)
    create_filled_topic(nodes, [2, 3, 4])
    nodes.kill(2)
    backup = nodes.copy_volume(1, METADATA)
    nodes.until(lambda: 2 not in partition_state(nodes).isr)
    nodes.advance(1)
    write(nodes, "new")
    kill_all(nodes)
    nodes.mount(1, backup, METADATA)
    rejoin_broker(nodes, 1)
    if stale in ("leads", "writes"):
        restart(nodes, 1, 2)
        nodes.until(lambda: list(partition_state(nodes).isr) == [2])
        nodes.advance(6)  # It waits for the logs of the others in vain.
        assert read_records(nodes) == RECORDS
        if stale == "writes":
            write(nodes, "given", "up")
        nodes.stop(2)
        kill_all(nodes)
    elif stale == "is emptied":
        nodes.mount(2, {})
    if stale == "writes":
        nodes.files(2).rename("t-0", "given-up")
        nodes.files(2).make_folder("t-0")
    for node in order:
        rejoin_broker(nodes, node)
    for node in (1, *order):
        run(nodes, node)
    assert_replicated(nodes, [*RECORDS, "new"])


@pytest.mark.slow
@pytest.mark.parametrize("lost", [1, 5], ids=["shorter", "longer"])
@pytest.mark.parametrize("replicas", [[1, 2, 3], [3, 2, 1]], ids=str)
def test_rejoined_replicas_take_the_records_of_the_other_history(replicas: list[int], lost: int) -> None:
    """Both histories have used the same offsets and leader epochs."""
    nodes = start_cluster(min_insync_replicas=2)
    create_filled_topic(nodes, replicas)
    nodes.stop(3)  # Otherwise only that broker could lead after the others' crash.
    kill_all(nodes)
    old = {node: nodes.copy_volume(node) for node in (1, 2)}
    restart(nodes, *ALL)
    assert_replicated(nodes, RECORDS)
    write(nodes, "kept", "too")
    kill_all(nodes)
    for node in (1, 2):
        nodes.mount(node, old[node])
    restart(nodes, 1, 2)
    nodes.until(lambda: sorted(partition_state(nodes).isr) == [1, 2])
    nodes.advance(1)
    write(nodes, *["given up"] * lost)
    kill_all(nodes)
    for node in (1, 2):
        nodes.mount(node, {}, METADATA)
        rejoin_broker(nodes, node)
    restart(nodes, *ALL)
    assert_replicated(nodes, [*RECORDS, "kept", "too"])
    assert [folders(nodes, node) for node in ALL] == [["t-0", "t-0-stray"]] * 2 + [["t-0"]]


def test_rejoined_replica_leads_instead_of_an_empty_one() -> None:
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3])
    nodes.stop(3)
    nodes.stop(2)
    nodes.mount(2, {})
    rejoin_broker(nodes, 3)
    restart(nodes, 2, 3)
    assert log_of(nodes, 3).end_offset == len(RECORDS)
    assert_replicated(nodes, RECORDS)
