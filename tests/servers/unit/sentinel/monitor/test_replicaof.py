"""The SLAVEOF transaction, and its fallbacks for servers that reject a part of it."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import DENIED, HISTORY, Bench

from quorate.servers.sentinel.monitor import replicaof
from quorate.servers.sentinel.monitor.links import LOST
from quorate.servers.sentinel.protocol.info_parser import ParsedInfo
from quorate.servers.sentinel.protocol.resp import ReplyError, Value

ORDER, ABORT = "SLAVEOF NO ONE", "FAILOVER ABORT"
TRANSACTION = ["MULTI", ORDER, "CONFIG REWRITE", "CLIENT KILL TYPE normal", "CLIENT KILL TYPE pubsub", "EXEC"]
FAILING_OVER = ReplyError("ERR REPLICAOF not allowed while failing over.")


@pytest.mark.parametrize(
    ("known", "state", "commands", "result", "warnings"),
    [
        ({}, {}, TRANSACTION, None, 0),
        ({}, {"replies": {"CONFIG": DENIED}}, [*TRANSACTION, ORDER], None, 1),
        ({}, {"replies": {"SLAVEOF": DENIED}}, [*TRANSACTION, ORDER], DENIED, 2),
        ({}, {"replies": {"EXEC": None}}, TRANSACTION, LOST, 0),
        ({}, {"replies": {"EXEC": []}}, TRANSACTION, LOST, 0),
        ({"failing_over": True}, {}, [ABORT, *TRANSACTION], None, 0),
        ({}, {"failing_over": True}, [*TRANSACTION, ABORT, *TRANSACTION], None, 0),
        ({"failing_over": True}, {"replies": {"FAILOVER": DENIED}}, [ABORT, *TRANSACTION], FAILING_OVER, 2),
    ],
)
def test_commands_and_result(
    known: dict[str, object],
    state: dict[str, object],
    commands: list[str],
    result: Value,
    warnings: int,
    caplog: pytest.LogCaptureFixture,
) -> None:
    bench, results = Bench(0, 0).start(), list[Value]()
    bench.report(bench.server, **known)
    bench.server.change(log=[], **state)
    assert replicaof.follow(bench.config, bench.master, None, results.append)
    bench.go()
    assert (bench.server.commands(), results, len(caplog.messages)) == (commands, [result], warnings)


@pytest.mark.parametrize("has_callback", [False, True])
def test_order_ends_with_its_connection(has_callback: bool, caplog: pytest.LogCaptureFixture) -> None:
    bench, results = Bench(0, 0).start(), list[Value]()
    assert replicaof.follow(bench.config, bench.master, None, results.append if has_callback else None)
    bench.server.kill()
    bench.go()
    assert (results, caplog.messages) == ([LOST] * has_callback, [])
    assert not replicaof.follow(bench.config, bench.master, None)


@pytest.mark.parametrize(
    ("branch", "replid", "offset", "logged"),
    [(True, HISTORY, 101, True), (True, HISTORY, 100, False), (True, "b", 101, False), (False, "", 101, False)],
)
def test_lost_writes_are_logged_only_for_the_history_of_the_new_master(
    branch: bool, replid: str, offset: int, logged: bool, caplog: pytest.LogCaptureFixture
) -> None:
    bench = Bench(1, 0).start()
    if branch:
        bench.report(bench.server, replid2=HISTORY, branched_at=101)
    last = ParsedInfo(f"master_replid:{replid}\r\nmaster_repl_offset:{offset}")
    replicaof.log_divergence(bench.replica(bench.replicas[0]), last)
    assert len(caplog.messages) == logged
