"""Tests that FindCoordinator names only a broker that the client can use."""

from copy import copy

from tests.servers.unit.kafka.coordinator.coordinator_bench import Call, CoordinatorBench, set_leaders

from quorate.servers.kafka.coordinator.internal_topics import OFFSETS_TOPIC
from quorate.servers.kafka.protocol import Api, ErrorCode


def find(bench: CoordinatorBench, version: int, key_type: int = 0) -> tuple[int, int, str | None]:
    message = {"key_type": key_type, **({"coordinator_keys": ["g"]} if version >= 4 else {"key": "g"})}
    response = bench.ask(Call(Api.FIND_COORDINATOR, version, message))
    row = response["coordinators"][0] if version >= 4 else response
    assert version < 4 or row["key"] == "g"
    return row["error_code"], row["node_id"], row["error_message"]


def test_coordinator_is_an_unfenced_leader_with_the_listener_of_the_client() -> None:
    bench = CoordinatorBench()
    assert (find(bench, 3), find(bench, 4)) == ((0, 1, "NONE"), (0, 1, ""))
    fenced, hidden = copy(bench.image.brokers[1]), copy(bench.image.brokers[1])
    fenced.fenced, hidden.listeners = True, {}
    bench.image.brokers |= {2: fenced, 3: hidden}
    for leader in (-1, 2, 3):
        set_leaders(bench.image, OFFSETS_TOPIC, leader)
        assert find(bench, 3) == (ErrorCode.COORDINATOR_NOT_AVAILABLE, -1, "The coordinator is not available.")
        assert find(bench, 4) == (ErrorCode.COORDINATOR_NOT_AVAILABLE, -1, "")


def test_unknown_key_type_is_invalid() -> None:
    code, node, message = find(CoordinatorBench(), 4, key_type=9)
    assert (code, node) == (ErrorCode.INVALID_REQUEST, -1)
    assert message
