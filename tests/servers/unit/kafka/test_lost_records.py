"""What brokers serve and report after they have lost records, on whole nodes in virtual time."""

import pytest
from tests.servers.unit.kafka.client_requests import batch, create, fetch, produce, values
from tests.servers.unit.kafka.cluster_operations import (
    RECORDS,
    accept_losses,
    create_filled_topic,
    delete_topic,
    folders,
    log_of,
    partition_state,
    read_records,
    restart,
    start_cluster,
)
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.controller import metadata_fetch
from quorate.servers.kafka.log.file_names import DAMAGED, LOG, METADATA, STRAY, path_of
from quorate.servers.kafka.protocol import Api, ErrorCode

pytestmark = pytest.mark.slow

COMMAND = "`kafka-leader-election "
POSSIBLE_LOSS = "partitions that may have lost records: 1."


def problems(nodes: Nodes) -> str:
    found = [node.health() for node in nodes.nodes.values()]
    return "".join(text for health in found for text in (health.problem, *health.cluster_problems))


def write(nodes: Nodes) -> ErrorCode:
    return ErrorCode(produce(Client(nodes, partition_state(nodes).leader), "t", batch("new"))["error_code"])


def bounce(nodes: Nodes, node: int) -> None:
    nodes.kill(node)
    restart(nodes, node)


@pytest.mark.parametrize("accepted", [False, True])
def test_omitted_log_directory_is_never_displaced(accepted: bool) -> None:
    nodes = start_cluster(1, brokers=1, log_dirs=("a", "b"))
    create_filled_topic(nodes, [2], "other")
    create_filled_topic(nodes, [2])
    nodes.stop(2)
    nodes.log_dirs = ("a",)
    restart(nodes, 2)
    bounce(nodes, 2)
    assert (write(nodes), COMMAND in problems(nodes)) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, True)
    assert not nodes.nodes[2].problem
    if accepted:
        accept_losses(nodes)
        assert (write(nodes), problems(nodes)) == (ErrorCode.NONE, "")
    nodes.stop(2)
    nodes.log_dirs = ("a", "b")
    nodes.start(2)
    nodes.advance(5)
    if accepted:
        assert "duplicate log directories" in nodes.stopped[2]
        assert folders(nodes, 2, "a") == folders(nodes, 2, "b") == ["t-0"]
    else:
        assert (read_records(nodes), problems(nodes)) == (RECORDS, "")


@pytest.mark.parametrize("clean", [False, True])
@pytest.mark.parametrize("replicas", [[2], [2, 3]], ids=str)
def test_one_command_accepts_the_loss_of_the_newest_segment(replicas: list[int], clean: bool) -> None:
    nodes = start_cluster(1, brokers=2, replica_high_watermark_checkpoint_interval_ms=500)
    create_filled_topic(nodes, replicas)
    for node in replicas:
        (nodes.stop if clean else nodes.kill)(node)
        nodes.files(node).remove(path_of("t-0", 3, LOG))
    restart(nodes, *replicas)
    nodes.advance(10)
    assert (write(nodes), COMMAND in problems(nodes)) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, True)
    assert not any(node.problem for node in nodes.nodes.values())
    accept_losses(nodes)
    assert write(nodes) == ErrorCode.NONE
    bounce(nodes, 2)
    nodes.advance(10)
    client = Client(nodes, partition_state(nodes).leader)
    assert fetch(client, "t", 3)["error_code"] == ErrorCode.NONE
    assert (values(fetch(client, "t", 4)["records"]), problems(nodes)) == (["new"], "")


def with_a_partial_copy() -> Nodes:
    """Return a cluster in which broker 3 has a new disk, and was cut off from its leader after the first record."""
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3])
    nodes.stop(3)
    nodes.mount(3, {})
    nodes.start(3)
    broker = nodes.nodes[3].broker
    assert broker is not None
    while not (broker.replicas.all and log_of(nodes, 3).end_offset):
        assert nodes.nodes[3].problem
        nodes.scheduler.step()
    nodes.network.block(nodes.machines[2], nodes.machines[3])
    nodes.advance(1)
    bounce(nodes, 3)
    assert "it is copying partitions that it has lost: 1" in nodes.nodes[3].problem
    return nodes


@pytest.mark.parametrize("seed", [2, 8, 10])
def test_broker_is_ready_if_an_empty_replica_joins_the_isr_before_its_repair(seed: int) -> None:
    nodes = start_cluster(1, brokers=3, seed=seed, min_insync_replicas=3)
    create(Client(nodes, 2), "t", num_partitions=3, replication_factor=3)
    nodes.advance(1)
    for node in (2, 3, 4):
        nodes.stop(node)
    nodes.mount(3, {})
    nodes.mount(4, {})
    for node in (2, 3, 4):
        nodes.start(node)
    nodes.advance(6)
    assert problems(nodes) == ""


def test_broker_is_ready_once_it_has_copied_what_it_has_lost() -> None:
    nodes = with_a_partial_copy()
    nodes.network.heal()
    nodes.until(lambda: not nodes.nodes[3].problem)
    assert (log_of(nodes, 3).end_offset, nodes.nodes[3].health().cluster_problems) == (len(RECORDS), [])
    nodes.until(lambda: not problems(nodes))  # The others report this replica too, and may learn of it a moment later.


def test_partial_copy_neither_waits_for_a_stopped_broker_nor_leads_by_itself() -> None:
    nodes = with_a_partial_copy()
    nodes.stop(2)
    nodes.until(lambda: not nodes.nodes[3].problem)
    nodes.mount(2, {})
    nodes.network.heal()
    restart(nodes, 2)
    nodes.advance(30)
    assert (write(nodes), COMMAND in problems(nodes)) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, True)
    accept_losses(nodes)
    assert (read_records(nodes)[0], write(nodes), problems(nodes)) == (RECORDS[0], ErrorCode.NONE, "")


def with_a_lagging_follower(replicas: list[int], min_isr: int) -> Nodes:
    """Return a cluster whose brokers have stopped in reverse order. The last replica lacks the record "new"."""
    nodes = start_cluster(1, brokers=len(replicas))
    create_filled_topic(nodes, replicas, configs={"min.insync.replicas": str(min_isr)})
    nodes.advance(6)  # The high watermark is checkpointed.
    nodes.stop(replicas[-1])
    assert write(nodes) == ErrorCode.NONE
    for node in reversed(replicas[:-1]):
        nodes.kill(node)
        nodes.advance(15)
    return nodes


@pytest.mark.parametrize(
    ("replicas", "replaced", "kept"),
    [([2, 3], [2], RECORDS), ([2, 3, 4], [2, 3], RECORDS), ([2, 3, 4], [2, 3, 4], [])],
    ids=str,
)
def test_loss_of_every_in_sync_disk_must_be_accepted(replicas: list[int], replaced: list[int], kept: list[str]) -> None:
    nodes = with_a_lagging_follower(replicas, len(replicas) - 1)
    for node in replaced:
        nodes.mount(node, {})
    restart(nodes, *replicas)
    nodes.advance(10)
    # A replica that has not lost its log leads, although it lags.
    assert (read_records(nodes), POSSIBLE_LOSS in problems(nodes)) == (kept, True)
    assert not any(node.problem for node in nodes.nodes.values())
    accept_losses(nodes)
    assert (read_records(nodes), write(nodes), problems(nodes)) == (kept, ErrorCode.NONE, "")


def test_checkpoint_does_not_prove_that_a_follower_is_complete() -> None:
    nodes = with_a_lagging_follower([2, 3], 1)
    nodes.files(2).discard("t-0")
    restart(nodes, 2, 3)
    nodes.advance(10)
    assert POSSIBLE_LOSS in problems(nodes)


def set_min_isr(nodes: Nodes, count: int) -> None:
    configs = [{"name": "min.insync.replicas", "config_operation": 0, "value": str(count)}]
    resources = [{"resource_type": 2, "resource_name": "t", "configs": configs}]
    response = Client(nodes, 1).request(Api.INCREMENTAL_ALTER_CONFIGS, 1, resources=resources)
    assert response["responses"][0]["error_code"] == ErrorCode.NONE
    nodes.advance(1)


@pytest.mark.parametrize("at_first", [1, 2])
def test_raised_min_insync_replicas_does_not_prove_that_a_follower_is_complete(at_first: int) -> None:
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3], configs={"min.insync.replicas": str(at_first)})
    nodes.network.block(nodes.machines[2], nodes.machines[3])
    bounce(nodes, 3)
    set_min_isr(nodes, 1)
    assert write(nodes) == ErrorCode.NONE
    set_min_isr(nodes, 2)
    nodes.kill(2)
    nodes.mount(2, {})
    nodes.network.heal()
    restart(nodes, 2)
    nodes.advance(40)
    assert POSSIBLE_LOSS in problems(nodes)


@pytest.mark.parametrize("replaced", [2, 3, 4])
def test_crash_of_all_in_sync_replicas_with_one_lost_disk_needs_no_operator(replaced: int) -> None:
    nodes = start_cluster(1, brokers=3)
    create_filled_topic(nodes, [2, 3, 4], configs={"min.insync.replicas": "2"})
    for node in (2, 3, 4):
        nodes.kill(node)
    nodes.mount(replaced, {})
    restart(nodes, 2, 3, 4)
    nodes.advance(10)
    assert (read_records(nodes), problems(nodes)) == (RECORDS, "")


def test_loss_of_fewer_disks_than_min_insync_replicas_loses_no_record() -> None:
    nodes = with_a_lagging_follower([2, 3, 4], 2)
    nodes.mount(2, {})
    restart(nodes, 2, 3, 4)
    nodes.advance(10)
    assert (read_records(nodes), POSSIBLE_LOSS in problems(nodes)) == ([*RECORDS, "new"], True)


def test_forgotten_volume_of_the_last_in_sync_replica_is_reported_and_keeps_its_records_aside() -> None:
    nodes = with_a_lagging_follower([2, 3], 1)
    volume = nodes.copy_volume(2)
    nodes.mount(2, {})
    restart(nodes, 2, 3)
    nodes.advance(10)
    nodes.stop(2)
    nodes.mount(2, volume)
    restart(nodes, 2)
    nodes.advance(10)
    assert (read_records(nodes), POSSIBLE_LOSS in problems(nodes)) == (RECORDS, True)
    files = nodes.files(2).files
    assert any(b"new" in file.data for name, file in files.items() if name.endswith(DAMAGED))


def test_one_command_elects_a_replica_and_accepts_its_loss_but_no_later_one() -> None:
    nodes = with_a_lagging_follower([2, 3], 1)
    for _ in range(2):
        nodes.mount(3, {})
        restart(nodes, 3)
        nodes.advance(10)
        assert produce(Client(nodes, 3), "t", batch("new"))["error_code"] == ErrorCode.NOT_LEADER_OR_FOLLOWER
        accept_losses(nodes)
        nodes.advance(10)
        assert write(nodes) == ErrorCode.NONE
        nodes.kill(3)


def test_acceptance_passes_to_a_successor_that_has_lost_records_too() -> None:
    nodes = with_a_lagging_follower([2, 3], 1)
    nodes.files(3).remove(path_of("t-0", 3, LOG))
    nodes.mount(2, {})
    restart(nodes, 2, 3)
    nodes.advance(10)
    accept_losses(nodes)
    assert (partition_state(nodes).leader, write(nodes), problems(nodes)) == (3, ErrorCode.NONE, "")


def use_coordinator(nodes: Nodes, topic: str) -> int:
    """Make the coordinator write a record, and return the error code."""
    client = Client(nodes, 1)
    if topic == "__transaction_state":
        row = client.request(Api.INIT_PRODUCER_ID, 1, transactional_id="x", transaction_timeout_ms=1000)
    else:
        topics = [{"name": topic, "partitions": [{"partition_index": 0, "committed_offset": 1}]}]
        row = client.request(Api.OFFSET_COMMIT, 2, group_id="g", topics=topics)["topics"][0]["partitions"][0]
    nodes.advance(0.1)
    return int(row["error_code"])


@pytest.mark.parametrize("base", [0, 1], ids=["oldest", "middle"])
@pytest.mark.parametrize("topic", ["__consumer_offsets", "__transaction_state"])
def test_missing_segment_of_a_coordinator_is_reported(topic: str, base: int) -> None:
    nodes = start_cluster(1, log_cleaner_enable=False)
    configs = [{"name": "segment.ms", "value": "1"}, {"name": "cleanup.policy", "value": "compact"}]
    create(Client(nodes, 1), topic, num_partitions=1, configs=configs)
    nodes.advance(1)
    use_coordinator(nodes, topic)  # The first request may only fetch producer ids.
    assert [use_coordinator(nodes, topic) for _ in range(4)] == [0] * 4
    nodes.stop(1)
    files = nodes.files(1)
    files.remove(path_of(f"{topic}-0", base, LOG))
    nodes.values["log.cleaner.enable"] = True
    restart(nodes, 1)
    bounce(nodes, 1)
    if base:
        assert f"cannot load {topic}-0" in problems(nodes)
        assert "--salvage" in problems(nodes)
        return
    use_coordinator(nodes, topic)
    assert (use_coordinator(nodes, topic), "move or delete them" in problems(nodes)) == (0, True)
    (note,) = [path for path in files.files if path.endswith(DAMAGED)]
    files.remove(note)
    assert not problems(nodes)


@pytest.mark.parametrize("cause", ["deleted topic", "repair", "no topic id"])
def test_only_unexplained_files_that_were_set_aside_are_a_problem(cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metadata_fetch, "KEPT_BYTES", 0)
    nodes = start_cluster(1, brokers=1, log_segment_delete_delay_ms=60_000)
    create_filled_topic(nodes, [1, 2])
    nodes.stop(2)
    files = nodes.files(2)
    if cause == "deleted topic":
        delete_topic(nodes)
    else:
        files.remove(path_of("t-0", 1, LOG) if cause == "repair" else f"t-0/{METADATA}")
    restart(nodes, 2)
    assert bool(problems(nodes)) == (cause == "no topic id")
    bounce(nodes, 2)
    if cause == "no topic id":
        assert "move or delete them" in problems(nodes)
        files.discard(next(name for name in files.list("") if name.endswith(STRAY)))
    assert not problems(nodes)


@pytest.mark.parametrize("seed", [pytest.param(seed, marks=() if seed < 8 else pytest.mark.soak) for seed in range(80)])
def test_power_failure_needs_no_operator(seed: int) -> None:
    nodes = start_cluster(1, brokers=1, seed=seed, replica_high_watermark_checkpoint_interval_ms=500)
    create_filled_topic(nodes, [2], configs={"segment.ms": "1" if seed % 2 else str(1 << 50)})
    for _ in range(4):
        produce(Client(nodes, 2), "t", batch("x" * 5000))
    nodes.advance(1)
    nodes.kill(2)
    nodes.files(2).lose_power()
    restart(nodes, 2)
    assert (write(nodes), problems(nodes)) == (ErrorCode.NONE, "")


def test_repaired_replica_syncs_its_new_copy_before_it_deletes_the_old_one() -> None:
    nodes = start_cluster(1, brokers=1)
    create_filled_topic(nodes, [1, 2])
    nodes.stop(2)
    nodes.files(2).remove(path_of("t-0", 1, LOG))
    restart(nodes, 2)
    assert not [name for name in nodes.files(2).list("t-0") if name.endswith(DAMAGED)]
    newest = path_of("t-0", len(RECORDS) - 1, LOG)
    assert nodes.files(2).durable().size(newest) == nodes.files(2).size(newest) > 0
