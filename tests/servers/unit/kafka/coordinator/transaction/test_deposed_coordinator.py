"""Tests that a coordinator responds from its state alone only after it has confirmed that it still leads."""

from collections.abc import Callable

from tests.servers.unit.kafka.client_requests import create
from tests.servers.unit.kafka.coordinator.transaction.test_held_requests import coordinator_id
from tests.servers.unit.kafka.coordinator.transaction.transactional_client import Producer, start_cluster
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.coordinator.internal_topics import STATE_TOPIC
from quorate.servers.kafka.protocol import Api, ErrorCode, Message

Outcome = Callable[[], set[int] | None]


def start(replicas: int = 3, safeguards: bool = True) -> tuple[Nodes, Producer, int]:
    """Return a producer that has committed one transaction, and its coordinator."""
    nodes = start_cluster(
        3,
        transaction_state_log_num_partitions=1,
        transaction_state_log_replication_factor=replicas,
        transaction_state_log_min_isr=min(replicas, 2),
        offsets_topic_num_partitions=1,
        broker_session_timeout_ms=2000,
        broker_heartbeat_interval_ms=500,
        request_timeout_ms=3000,
        quorate_safeguards=safeguards,
    )
    client = Client(nodes, 1)
    create(client, "t", num_partitions=1, replication_factor=3)
    client.request(Api.FIND_COORDINATOR, 4, key_type=0, coordinator_keys=["g"])
    producer = Producer(nodes)
    assert (producer.begin(), producer.add("t", 0), producer.end(True)) == (0, 0, 0)
    nodes.advance(0.5)
    return nodes, producer, coordinator_id(nodes)


def error_codes(value: object) -> set[int]:
    if isinstance(value, list):
        return set().union(*map(error_codes, value))
    if isinstance(value, dict):
        own = {code for name, code in value.items() if name.endswith("error_code") and code}
        return own | error_codes(list(value.values()))
    return set()


def ask_everything(nodes: Nodes, node: int, identity: Message) -> dict[str, Outcome]:
    """Send each request that depends on the coordinator's state, on a connection of its own."""
    row = {**identity, "topics": [{"name": "t", "partitions": [0]}]}
    requests: dict[str, tuple[Api, int, Message]] = {
        "initialize": (Api.INIT_PRODUCER_ID, 4, {**identity, "transaction_timeout_ms": 60_000}),
        "add": (Api.ADD_PARTITIONS_TO_TXN, 5, {"transactions": [row]}),
        "verify": (Api.ADD_PARTITIONS_TO_TXN, 5, {"transactions": [{**row, "verify_only": True}]}),
        "add offsets": (Api.ADD_OFFSETS_TO_TXN, 3, {**identity, "group_id": "g"}),
        "commit": (Api.END_TXN, 3, {**identity, "committed": True}),
        "abort": (Api.END_TXN, 3, {**identity, "committed": False}),
        "describe": (Api.DESCRIBE_TRANSACTIONS, 0, {"transactional_ids": [identity["transactional_id"]]}),
        "list": (Api.LIST_TRANSACTIONS, 2, {}),
    }

    def begin(api: Api, version: int, message: Message) -> Outcome:
        response = Client(nodes, node).begin(api, version, **message)
        return lambda: None if response() is None else error_codes(response())

    # The requests that write come last, so that the others do not just wait for them.
    order = ("commit", "abort", "verify", "describe", "list", "add", "add offsets", "initialize")
    return {name: begin(*requests[name]) for name in order}


def depose(nodes: Nodes, old: int) -> int:
    """Cut a coordinator off from the other nodes. Return its successor."""
    others = sorted({1, 2, 3} - {old})
    for other in others:
        nodes.network.block(nodes.machines[old], nodes.machines[other])
        nodes.network.block(nodes.machines[other], nodes.machines[old])
    client = Client(nodes, others[0])
    while True:
        nodes.advance(0.5)
        (row,) = client.request(Api.FIND_COORDINATOR, 4, key_type=1, coordinator_keys=["x"])["coordinators"]
        if row["node_id"] in others:
            nodes.advance(0.5)
            return int(row["node_id"])


def log_end(nodes: Nodes, node: int) -> int:
    topics = [{"name": STATE_TOPIC, "partitions": [{"partition_index": 0, "timestamp": -1}]}]
    response = Client(nodes, node).request(Api.LIST_OFFSETS, 7, replica_id=-1, topics=topics)
    return int(response["topics"][0]["partitions"][0]["offset"])


def test_deposed_coordinator_gives_only_retriable_errors() -> None:
    nodes, producer, old = start()
    new = depose(nodes, old)
    # In the old coordinator's state, the open transaction of this epoch is committed.
    producer.client = Client(nodes, new)
    assert producer.add("t", 0) == 0
    same_epoch = producer.identity()
    assert producer.begin() == 0
    unknown = Producer(nodes, "y", node=new)
    assert unknown.begin() == 0
    outcomes = {
        (case, name): outcome
        for case, identity in (("new", producer.identity()), ("unknown", unknown.identity()), ("same", same_epoch))
        for name, outcome in ask_everything(nodes, old, identity).items()
    }
    nodes.advance(4)
    retriable = {ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.CONCURRENT_TRANSACTIONS}
    wrong = {
        key: codes
        for key, outcome in outcomes.items()
        if not (codes := outcome())
        or not codes <= ({ErrorCode.COORDINATOR_LOAD_IN_PROGRESS} if key[1] == "list" else retriable)
    }
    assert wrong == {}


def test_without_safeguards_a_deposed_coordinator_fences_a_live_producer() -> None:
    nodes, producer, old = start(safeguards=False)
    producer.client = Client(nodes, depose(nodes, old))
    assert producer.begin() == 0
    outcomes = ask_everything(nodes, old, producer.identity())
    nodes.advance(4)
    assert (outcomes["commit"](), outcomes["describe"]()) == ({ErrorCode.PRODUCER_FENCED}, set())


def test_healthy_coordinator_rejects_with_few_writes_that_its_successor_ignores() -> None:
    nodes, producer, node = start()
    before = log_end(nodes, node)
    assert (producer.add("t", 0), producer.end(True)) == (0, 0)
    nodes.advance(0.1)
    assert log_end(nodes, node) - before == 3  # Ongoing, PrepareCommit and CompleteCommit, but no barrier.

    before, began = log_end(nodes, node), nodes.client_env.now()
    bogus = {**producer.identity(), "producer_epoch": 5}
    rounds = [ask_everything(nodes, node, bogus) for _ in range(10)]
    nodes.advance(0.1)
    for outcomes in rounds:
        for name, outcome in outcomes.items():
            assert outcome() == (set() if name in ("describe", "list") else {ErrorCode.PRODUCER_FENCED}), name
    assert 0 < log_end(nodes, node) - before <= (nodes.client_env.now() - began) // 20_000_000

    rows = Client(nodes, depose(nodes, node)).request(Api.LIST_TRANSACTIONS, 2)["transaction_states"]
    assert [(row["transactional_id"], row["transaction_state"]) for row in rows] == [("x", "CompleteCommit")]


def test_only_replica_needs_no_barrier() -> None:
    nodes, producer, node = start(replicas=1)
    before = log_end(nodes, node)
    assert producer.end(False) == ErrorCode.INVALID_TXN_STATE
    assert log_end(nodes, node) == before
