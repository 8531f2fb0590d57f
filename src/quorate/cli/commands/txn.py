"""``quorate txn``: inspects and resolves in-doubt transactions.

Without a configuration file, ``list`` shows the branches that are prepared in the store of the running ``quorate up``.
The other actions never use a discovered store, because it may not hold the programs' decision log.

The exit status is 1 in these cases:

- ``list``: a participant or the decision log could not be queried.
- ``describe``: the transaction is unknown, or a participant could not be queried.
- ``resolve``: a participant has not applied the decision yet, or ended its branch differently.
- ``sweep``: something needs an operator: an unreachable participant, an overdue branch, or a heuristic or unknown
  outcome. Foreign branches are reported, but are not a failure.
- ``doctor``: a check found an error, or with ``--strict`` a warning.
"""

import argparse
import asyncio
import dataclasses
import getpass
import logging
import os
import socket
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import closing

from quorate.cli import logs, output, running_cluster, tls, txn_format
from quorate.common.address import is_host_port, split_host_port
from quorate.common.time_units import SECOND
from quorate.errors import QuorateError, UsageError
from quorate.runtime.disk.secret_files import warn_of_passwords
from quorate.transactions.admin.doctor.report import ERROR, WARNING
from quorate.transactions.admin.operator import Operator
from quorate.transactions.admin.survey import survey
from quorate.transactions.config import Config, load
from quorate.transactions.gtid import parse
from quorate.transactions.protocol.records import Decision
from quorate.transactions.protocol.recovery import SweepReport
from quorate.transactions.protocol.timings import GRACE
from quorate.transactions.sync import Coordinator

ENVIRONMENT = "QUORATE_TXN"
_NO_CONFIG = f"no configuration: name a file with --config or in ${ENVIRONMENT} (docs/fix/transactions-recovery.md)"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    where = argparse.ArgumentParser(add_help=False)
    where.add_argument(
        "--config",
        metavar="FILE.toml",
        default=os.environ.get(ENVIRONMENT),
        help=f"the file that configures the space, the decision log and the participants (default: ${ENVIRONMENT})",
    )
    common = argparse.ArgumentParser(add_help=False, parents=[where])
    output.add_argument(common)
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)
    listing = actions.add_parser(
        "list", parents=[common], help="list the unfinished transactions in the log and at each participant"
    )
    listing.add_argument("--all", action="store_true", help="include finished transactions that are still in the log")
    running_cluster.add_argument(listing)
    describe = actions.add_parser(
        "describe", parents=[common], help="show one transaction, its branches, their locks and the blocked sessions"
    )
    describe.add_argument("gtid", metavar="TRANSACTION")
    resolve = actions.add_parser(
        "resolve", parents=[common], help="abort a transaction, apply its decision, or acknowledge heuristic outcomes"
    )
    resolve.add_argument("gtids", metavar="TRANSACTION", nargs="*", help="its id; --acknowledge takes several")
    resolve.add_argument("--all", action="store_true", help="with --acknowledge: all that wait for an operator")
    how = resolve.add_mutually_exclusive_group(required=True)
    how.add_argument(
        "--abort", action="store_true", help="abort it if it is undecided, and roll back its prepared branches"
    )
    how.add_argument("--commit", action="store_true", help="commit its prepared branches, if the decision is to commit")
    how.add_argument(
        "--acknowledge", action="store_true", help="confirm that the data has been checked or repaired by hand"
    )
    resolve.add_argument(
        "--force", action="store_true", help="with --commit or --abort: decide it although its decision log is lost"
    )
    resolve.add_argument(
        "--reason",
        default="",
        metavar="TEXT",
        help="a note for the decision; --acknowledge, --force and an abort of an undecided transaction need it",
    )
    actions.add_parser("sweep", parents=[common], help="run one round of recovery, and print the results")
    doctor = actions.add_parser(
        "doctor", parents=[common], help="check replication, timeouts, poolers and privileges, and show the guarantees"
    )
    doctor.add_argument("--strict", action="store_true", help="exit with status 1 for warnings too")
    serve = actions.add_parser(
        "serve", parents=[where], help="sweep periodically, and serve metrics and health over HTTP"
    )
    serve.add_argument(
        "--http",
        metavar="HOST:PORT",
        help="the address for /metrics, and for /health, which returns 200 if a sweep has succeeded within three times "
        "sweep_every; it needs the packages h11 and prometheus-client (default: none)",
    )
    logs.add_argument(serve)


def run(arguments: argparse.Namespace) -> int:
    """Run the action, and return its exit status. Raises UsageError or QuorateError."""
    if not arguments.config:
        if arguments.action == "list":
            return _list_store(arguments)
        raise UsageError(_NO_CONFIG)
    config = load(arguments.config)
    if arguments.action == "doctor":
        return _doctor(config, arguments)
    if arguments.action == "serve":
        return _serve(config, arguments)
    # Silence recovery's log, because the command's output already contains the same information.
    logging.getLogger("quorate").addHandler(logging.NullHandler())
    action: Callable[[Coordinator, argparse.Namespace], int] = _ACTIONS[arguments.action]
    with Coordinator(**config.options({"sweep_every": None})) as coordinator:
        return action(coordinator, arguments)


def _operator(coordinator: Coordinator) -> Operator:
    engine = coordinator.engine
    try:
        user = getpass.getuser()
    except KeyError, OSError:
        # A container's user need not be in the password file.
        user = str(os.getuid())
    return Operator(engine.participants, engine.log, engine.space, f"operator {user}@{socket.gethostname()}")


def _list(coordinator: Coordinator, arguments: argparse.Namespace) -> int:
    engine = coordinator.engine
    found = coordinator.executor.run(survey(engine.participants, engine.log, engine.space, arguments.all))
    if arguments.json:
        output.print_json(txn_format.survey_json(found, arguments.all))
    else:
        output.print_text(txn_format.survey_text(found, arguments.all))
    return 1 if found.unreachable or found.log_error else 0


def _list_store(arguments: argparse.Namespace) -> int:
    from quorate.clients.kv.aio import Client
    from quorate.cluster import discovery
    from quorate.cluster.inspection.transactions import StoreBranch, store_branches

    try:
        cluster = discovery.find(arguments.data_dir)
    except discovery.NotRunningError as error:
        raise UsageError(f"{_NO_CONFIG}, and {error}") from None
    context = tls.context(argparse.Namespace(cacert="", cert=""), cluster.credentials.get("kv"))

    async def query() -> Sequence[StoreBranch]:
        async with Client(cluster.addresses("kv"), timeout=30.0, tls=context) as client:
            return await store_branches(client)

    rows = []
    for branch in asyncio.run(query()):
        deadline = output.milliseconds(branch.deadline)
        shown = deadline if arguments.json else output.format_time(deadline)
        rows.append((branch.transaction, branch.participant, shown))
    header = ("gtid" if arguments.json else "transaction", "participant", "deadline")
    output.print_rows(arguments.json, header, rows)
    sys.stderr.write("These are only the store's branches; for decisions and databases, use --config.\n")
    return 0


def _describe(coordinator: Coordinator, arguments: argparse.Namespace) -> int:
    operator = _operator(coordinator)
    examined = coordinator.executor.run(operator.examine(operator.gtid(arguments.gtid), locks=True))
    if examined.nothing and not examined.unreachable:
        raise QuorateError(
            f"unknown transaction {examined.gtid}: it never existed, or it finished and its record was deleted"
        )
    if arguments.json:
        output.print_json(txn_format.examined_json(examined))
    else:
        output.print_text(txn_format.examined_text(examined))
    return 1 if examined.unreachable or any(found.error for found in examined.branches) else 0


def _resolve(coordinator: Coordinator, arguments: argparse.Namespace) -> int:
    operator = _operator(coordinator)
    reason = " ".join(arguments.reason.split())
    if arguments.acknowledge:
        if arguments.all == bool(arguments.gtids):
            raise UsageError("--acknowledge needs either the ids of transactions or --all")
        records = coordinator.executor.run(operator.acknowledge(arguments.gtids or None, reason))
        if arguments.json:
            output.print_json({"transactions": [txn_format.acknowledged_json(record) for record in records]})
            return 0
        for record in records:
            outcomes = ", ".join(f"{name} {what}" for name, what in sorted(record.heuristic.items()))
            output.print_text(f"transaction {record.gtid} is closed: {outcomes}; acknowledged by {operator.by}\n")
        if not records:
            output.print_text("nothing to acknowledge\n")
        return 0
    if arguments.all or len(arguments.gtids) != 1:
        raise UsageError("--abort and --commit need the id of exactly one transaction")
    gtid = operator.gtid(arguments.gtids[0])
    if arguments.force:
        flow = operator.force(gtid, Decision.COMMIT if arguments.commit else Decision.ABORT, reason)
    else:
        flow = operator.commit(gtid) if arguments.commit else operator.abort(gtid, reason)
    carried = coordinator.executor.run(flow)
    if arguments.json:
        output.print_json(txn_format.carried_json(carried))
    else:
        output.print_text(txn_format.carried_text(carried))
    return 1 if carried.waiting or carried.against() else 0


def _sweep(coordinator: Coordinator, arguments: argparse.Namespace) -> int:
    report = coordinator.sweep()
    if arguments.json:
        output.print_json(txn_format.report_json(report))
    else:
        output.print_text(txn_format.report_text(report))
    return 1 if needs_operator(report, time.time()) else 0


def needs_operator(report: SweepReport, now: float) -> bool:
    """Return whether the sweep left anything that will not resolve itself in time."""
    late = False
    for text, _, _ in report.in_doubt:
        gtid = parse(text)
        late = late or (gtid is not None and now > gtid.deadline + GRACE / SECOND)
    return bool(late or report.orphaned or report.unreachable or report.unknown or txn_format.heuristics(report))


def _doctor(config: Config, arguments: argparse.Namespace) -> int:
    logging.getLogger("quorate").addHandler(logging.NullHandler())
    # The coordinator is not started, because starting it would fail at the first misconfigured participant.
    with closing(Coordinator(**config.options({}))) as coordinator:
        diagnosis = coordinator.doctor()
    if arguments.json:
        output.print_json({"level": diagnosis.level, **dataclasses.asdict(diagnosis)})
    else:
        output.print_text(f"{diagnosis}\n")
    return 1 if diagnosis.level == ERROR or (arguments.strict and diagnosis.level == WARNING) else 0


def _serve(config: Config, arguments: argparse.Namespace) -> int:
    if arguments.http is not None and not is_host_port(arguments.http):
        raise UsageError(f"--http {arguments.http!r} is not an address, expected HOST:PORT")
    logs.configure(arguments.log_level, None)
    warn_of_passwords(config.file)
    # Imported late, so that usage errors are reported without loading the server.
    from quorate.node.transactions import process

    return process.run(config, None if arguments.http is None else split_host_port(arguments.http))


_ACTIONS = {"list": _list, "describe": _describe, "resolve": _resolve, "sweep": _sweep}
