"""The commands' tables and JSON follow the rules under "Output and JSON" in docs/reference/command-line.md."""

import json
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.support.clusters import running_cluster, zookeeper_spec
from tests.support.commands import Commands
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.cli import txn_format
from quorate.cli.commands.completion import candidates
from quorate.transactions.admin.operator import BranchStatus, CompletionReport, TransactionReport
from quorate.transactions.admin.survey import Survey, TransactionStatus
from quorate.transactions.gtid import new
from quorate.transactions.protocol.participant import Branch
from quorate.transactions.protocol.records import Decision, DecisionRecord, Resolution
from quorate.transactions.protocol.recovery import SweepReport

pytestmark = pytest.mark.slow

DATA_COMMANDS = """
topic create orders --partitions 2
topic alter orders --config retention.ms=-1
topic produce orders apples --key alice --header source=shop
topic consume orders
topic list
topic describe orders
group reset billing --topic orders:0 --to-earliest
group list
group describe billing
znode create /app text
znode set /app other
znode get /app
znode list
znode describe /app
znode watch /app --count 1
kv set app text
kv get app
kv list
kv watch --after REVISION --count 1
kv txn FILE
kv compact REVISION
registry register web --port 80
registry describe web
registry list
registry watch web --count 1
"""
DELETIONS = """
group delete billing
topic delete orders
znode delete /app
kv delete app
registry deregister web-80
"""
TABLES = ("topic list", "topic describe orders", "group describe billing", "znode describe /app", "registry list")
TIMES = ("timestamp", "ctime", "mtime", "began", "deadline", "decided_at", "at")
OWN_NAMES = ("config", "meta", "assignment", "heuristic", "ended", "waiting", "against", "unreachable")
"""The objects whose names are data."""
ANY_TEXT = ("id", "digest", "node", "address")
"""The fields whose text may consist of digits, such as the host name of a container."""


def fields_of(value: Any, scope: str = "") -> Iterator[tuple[str, str, Any]]:
    """Yield the scope, the name and the value of all fields, at any depth."""
    if isinstance(value, list):
        for each in value:
            yield from fields_of(each, scope)
    elif isinstance(value, dict):
        for name, each in value.items():
            yield scope, name, each
            if name not in OWN_NAMES:
                yield from fields_of(each, name if name == "details" else scope)


def check_fields(outputs: dict[str, Any]) -> None:
    kinds: dict[tuple[str, str], dict[type, str]] = defaultdict(dict)
    for line, objects in outputs.items():
        assert objects, line
        for scope, name, value in fields_of(objects):
            where = f"{line}: {name} is {value!r}"
            assert re.fullmatch(r"[a-z][a-z0-9]*(_[a-z0-9]+)*", name), where
            if isinstance(value, str) and name not in ANY_TEXT:
                assert not re.fullmatch(r"-|-?\d+(\.\d+)?|0x[\da-f]+|[\d-]{10}[T ][\d:.]+Z", value), where
            if name in TIMES:
                assert (type(value), value > 10**12) == (int, True), where
            if isinstance(value, float):
                assert "seconds" in name, where
            if value is not None and name != "id":
                kinds[scope, name][float if "seconds" in name and type(value) is int else type(value)] = line
    assert {name: found for name, found in kinds.items() if len(found) > 1} == {}


def transaction_outputs() -> dict[str, Any]:
    """Return the JSON of ``quorate txn``, whose real runs in tests/libraries/faults need databases."""
    gtid = new("shop", 1_800_000_000.0, 600, 1)
    now, branch = gtid.began + 2.5, Branch(gtid, "orders")
    record = DecisionRecord(gtid, Decision.COMMIT, [branch], now, "web", resolved=Resolution("bob", now, "repaired"))
    survey, report, sweep = Survey(now), TransactionReport(gtid, record, now), SweepReport()
    survey.transactions, report.branches = [TransactionStatus(gtid, record)], [BranchStatus("orders", branch)]
    report.orphaned, sweep.in_doubt = "its log is lost", [(gtid.text, "orders", 2.5)]
    outputs = {
        "txn list": txn_format.survey_json(survey, True),
        "txn describe": txn_format.examined_json(report),
        "txn resolve": txn_format.carried_json(CompletionReport(record)),
        "txn sweep": txn_format.report_json(sweep),
    }
    return {line: json.loads(json.dumps(value)) for line, value in outputs.items()}


def test_tables_and_json_are_consistent(tmp_path: Path) -> None:
    lines, deletions = DATA_COMMANDS.strip().splitlines(), DELETIONS.strip().splitlines()
    for name in ("topic", "group", "znode", "kv", "registry"):
        tested = {line.split()[1] for line in lines + deletions if line.startswith(name)}
        assert tested == candidates(f"quorate {name} ").keys(), "a new action belongs into this test"
    (tmp_path / "txn.json").write_text('{"then": [{"put": "other", "value": "text"}]}')
    values = {"FILE": str(tmp_path / "txn.json")}
    outputs = transaction_outputs()
    with running_cluster(kafka=1, zookeeper=zookeeper_spec(), kv=1, registry=1) as cluster:
        quorate, plain = (
            Commands("--data-dir", cluster.data_dir, "--timeout", str(TIMEOUT_S)),
            Commands("--data-dir", cluster.data_dir),
        )
        for line in lines:
            if line == "registry describe web":
                wait_until(lambda: quorate.run("registry", "describe", "web")[0] == 0, TIMEOUT_S, "it is listed")
            outputs[line] = quorate.json(*[values.get(word, word) for word in line.split()])
            if line == "kv get app":
                values["REVISION"] = str(outputs[line][0]["mod_revision"])
                quorate.output("kv", "set", "app", "newer")
        status = f"status --wait {TIMEOUT_S}"
        for line in (*TABLES, "member list", status):
            for table in quorate.output(*line.split()).decode().split("\n\n"):
                assert table.partition("\n")[0].isupper(), table
        outputs |= {line: quorate.json(*line.split()) for line in ("member list", status, *deletions)}
        outputs["logs"] = plain.json("logs", "kafka", "--tail", "1")
        outputs["fault members"] = Commands().json("fault", "--data-dir", cluster.data_dir, "members")
    check_fields(outputs)
