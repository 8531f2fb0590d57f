"""The checks accept a real history and detect planted errors in it, with and without the transaction log."""

import copy
from collections.abc import Callable

import pytest
from tests.servers.faults.chaos.zookeeper.invariants import committed_log, findings
from tests.servers.faults.chaos.zookeeper.workers import (
    EPHEMERAL,
    REGISTER,
    SEQUENCE,
    SWAPPED,
    KazooWriter,
    Observer,
    Record,
    Sequencer,
    Swapper,
)
from tests.support.ensembles import OURS, Ensemble
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.zookeeper_trees import Tree, assert_equal_trees
from tests.support.zookeeper_wire import RawClient, create_body

from lab.checkers import zookeeper
from lab.checkers.history import History, Operation
from quorate.servers.zookeeper.protocol.constants import Op

Recording = tuple[History, zookeeper.Log, Tree]


@pytest.fixture(scope="module")
def recording(tmp_path_factory: pytest.TempPathFactory) -> Recording:
    """The history, log and tree of a single real member."""
    record = Record()
    with Ensemble([OURS], tmp_path_factory.mktemp("member")) as ensemble:
        member = ensemble.members[0]
        with RawClient(member.host, member.client_port) as client:
            for path in (REGISTER, SWAPPED, SEQUENCE, EPHEMERAL):
                assert client.call(Op.CREATE, create_body(path))[-1].err == 0
            client.call(Op.CLOSE_SESSION)
        kinds = (KazooWriter, Swapper, Sequencer, Observer)
        workers = [kind(kind.__name__, ensemble.members, index, record) for index, kind in enumerate(kinds)]
        for worker in workers:
            worker.start()
        wait_until(lambda: record.acknowledged >= 150, TIMEOUT_S, "clients write")
        for worker in workers:
            worker.end()
        assert [violation for worker in workers for violation in worker.violations] == []
        tree = assert_equal_trees(ensemble)
        log = committed_log(ensemble)
        assert log is not None
    return record.history, log, tree


def planted(
    recording: Recording, change: Callable[[Operation], None], name: str, process: str
) -> tuple[History, zookeeper.Log, Tree]:
    history = History()
    history.operations = copy.deepcopy(recording[0].operations)
    change(
        next(
            op
            for op in reversed(history.operations)
            if op.name == name and op.outcome == "ok" and process in op.process
        )
    )
    return history, recording[1], recording[2]


def test_real_history_is_accepted(recording: Recording) -> None:
    history, log, tree = recording
    assert findings(history, log, tree) == []
    assert findings(history, None, tree) == []
    assert {op.name for op in history.operations} >= {"connect", "set", "get", "create", "event", "close"}


def other_data(op: Operation) -> None:
    op.result["data"] = "nobody wrote this"


def older(op: Operation) -> None:
    op.result["zxid"] -= 50


def newer(op: Operation) -> None:
    op.result["zxid"] += 1000


def other_path(op: Operation) -> None:
    op.result["path"] += "0"


@pytest.mark.parametrize(
    ("change", "name", "process"),
    [
        (other_data, "get", "Observer"),
        (other_data, "get", "KazooWriter"),
        (older, "get", "Observer"),
        (older, "set", "Swapper"),
        (newer, "set", "KazooWriter"),
        (other_path, "create", "Sequencer"),
    ],
)
def test_planted_error_is_detected(
    recording: Recording, change: Callable[[Operation], None], name: str, process: str
) -> None:
    assert findings(*planted(recording, change, name, process)) != []


@pytest.mark.parametrize(("change", "name"), [(other_data, "get"), (older, "get"), (older, "set")])
def test_planted_error_is_detected_without_log(
    recording: Recording, change: Callable[[Operation], None], name: str
) -> None:
    history, _, tree = planted(recording, change, name, "Swapper")
    assert findings(history, None, tree) != []


def test_missing_node_is_detected(recording: Recording) -> None:
    history, log, tree = recording
    lacking = {path: node for path, node in tree.items() if path != REGISTER}
    assert any(REGISTER in finding for finding in findings(history, log, lacking))
