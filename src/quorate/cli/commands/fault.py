"""``quorate fault``: injects faults into the members of a running ``quorate up``.

A member is named by number (``zookeeper/2``) or by role (``zookeeper/leader``). The command returns once the change has
taken effect.
"""

import argparse
import re
import sys
from contextlib import closing

from quorate.cli import output, running_cluster
from quorate.cluster import discovery, messages
from quorate.errors import UsageError
from quorate.faults import ACTIONS, FIELDS, SELECTORS, SERVICES
from quorate.testing.kafka import KafkaService
from quorate.testing.service_set import SERVICE_TYPES, ServiceSet
from quorate.testing.zookeeper import ZooKeeperService

_MEMBER = {
    "kill": "kill a member (SIGKILL); it stays down until `start`",
    "stop": "stop a member gracefully (SIGTERM); it stays down until `start`",
    "start": "start a member again, and wait until it serves",
    "pause": "freeze a member's process (SIGSTOP)",
    "resume": "resume a paused member, and wait until it serves",
}

_MEMBER_HELP = "a member by number or role, such as zookeeper/2 or zookeeper/leader"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    running_cluster.add_argument(parser)
    faults = parser.add_subparsers(dest="fault", metavar="FAULT", required=True)
    for name, purpose in _MEMBER.items():
        faults.add_parser(name, help=purpose, description=purpose).add_argument(
            "member", metavar="MEMBER", help=_MEMBER_HELP
        )
    cut = faults.add_parser("cut", help="partition a member from the others (needs `quorate up --faults`)")
    cut.add_argument("member", metavar="MEMBER", help=_MEMBER_HELP)
    cut.add_argument(
        "others", metavar="OTHER", nargs="*", help="the members to cut it off from (default: all other members)"
    )
    cut.add_argument("--clients", action="store_true", help="also cut it off from its clients")
    delay = faults.add_parser("delay", help="add latency to a member or a service (needs `quorate up --faults`)")
    delay.add_argument("member", metavar="MEMBER", help=f"{_MEMBER_HELP}, or a service, such as postgres")
    delay.add_argument("ms", metavar="MILLISECONDS", type=int)
    advance = faults.add_parser("advance", help="advance a service's clock (needs `quorate up --faults`)")
    advance.add_argument("service", metavar="SERVICE", help="zookeeper, kv, consul or kafka")
    advance.add_argument("seconds", metavar="SECONDS", type=float)
    expire = faults.add_parser("expire", help="expire a ZooKeeper session now")
    expire.add_argument(
        "session", metavar="SESSION", type=_session, help="the session ID: decimal, or hexadecimal with 0x"
    )
    expire.add_argument(
        "password", metavar="PASSWORD", type=_password, help="the session password: 32 hexadecimal digits"
    )
    rebalance = faults.add_parser(
        "rebalance", help="make the members of a Kafka group lose their partitions and rejoin"
    )
    rebalance.add_argument("group", metavar="GROUP", help="the group's ID")
    move = faults.add_parser("move-coordinator", help="restart the Kafka broker that coordinates a group")
    move.add_argument("id", metavar="ID", help="the group's ID")
    move.add_argument("--transactional", action="store_true", help="ID is a producer's transactional.id instead")
    reset = faults.add_parser("reset", help="delete all client data (needs `quorate up --faults`)")
    reset.add_argument(
        "service", metavar="SERVICE", nargs="?", choices=SERVICE_TYPES, help="%(choices)s (default: all)"
    )
    _add_rule_arguments(faults.add_parser("add", help="add a rule for single requests (needs `quorate up --faults`)"))
    output.add_argument(faults.add_parser("rules", help="list the rules, and how often each has fired"))
    wait = faults.add_parser("wait", help="wait until a rule has fired")
    wait.add_argument("id", metavar="ID", type=int, help="the number that `add` printed")
    wait.add_argument("--timeout", metavar="SECONDS", type=float, default=60, help="fail after this time (default: 60)")
    requests = faults.add_parser("requests", help="list the application's requests (needs `quorate up --faults`)")
    requests.add_argument("service", metavar="SERVICE", nargs="?", choices=SERVICES, help="%(choices)s (default: all)")
    output.add_argument(requests)
    remove = faults.add_parser("remove", help="remove rules, and fail if one of them never fired")
    remove.add_argument("id", metavar="ID", nargs="?", type=int, help="the number that `add` printed (default: all)")
    faults.add_parser("heal", help="end all cuts, delays and rules")
    output.add_argument(faults.add_parser("members", help="list the members"))
    for action in faults.choices.values():
        # Accept --data-dir after the action too. A default here would overwrite a value given before the action.
        running_cluster.add_argument(action, default=argparse.SUPPRESS)


def _add_rule_arguments(add: argparse.ArgumentParser) -> None:
    add.add_argument("service", metavar="SERVICE", help=", ".join(SERVICES))
    add.add_argument("action", metavar="ACTION", help=", ".join(ACTIONS))
    add.add_argument("operation", metavar="OPERATION", help="such as Produce, create, PUT, INCRBY or write")
    for name in SELECTORS:
        add.add_argument(f"--{name}", metavar="PATTERN", help=f"only requests with such a {name}")
    add.add_argument("--skip", metavar="N", type=int, help="let N matching requests pass first")
    add.add_argument("--times", metavar="N", type=int, help="the number of faults, or 0 for no limit (default: 1)")
    add.add_argument("--error", metavar="NAME", help="the protocol's error or the HTTP status, for the action error")
    add.add_argument("--ms", metavar="MILLISECONDS", type=int, help="the duration, for delay and delay_response")
    add.add_argument("--after-commit", action="store_true", help="execute the request before the error, crash or kill")
    add.add_argument("--application", action="store_true", help="ignore the requests of Quorate's commands and helpers")
    add.add_argument(
        "--ancestor", metavar="PID", type=int, help="for kill_client: kill only descendants of this process"
    )


def _session(text: str) -> int:
    if not re.fullmatch(r"0x[0-9a-fA-F]{1,16}|[1-9][0-9]{0,18}", text) or int(text, 0) >= 1 << 63:
        raise argparse.ArgumentTypeError(f"invalid value {text!r}, expected for example 0x100000a2b3c0001")
    return int(text, 0)


def _password(text: str) -> bytes:
    if not re.fullmatch(r"[0-9a-fA-F]{32}", text):
        raise argparse.ArgumentTypeError("invalid value, expected 32 hexadecimal digits")
    return bytes.fromhex(text)


def run(arguments: argparse.Namespace) -> int:
    """Run the action, and return 0, or 1 if a rule never fired. Raises UsageError or ClusterError."""
    with closing(ServiceSet(discovery.find(arguments.data_dir).data_dir)) as service_set:
        control = service_set.control
        if arguments.fault == "wait":
            return output.print_failure(control.wait_for_rule(arguments.id, arguments.timeout))
        if arguments.fault == "remove":
            return output.print_failure(control.never_fired(control.remove_rules(id=arguments.id)))
        _inject(service_set, arguments)
    return 0


def _inject(service_set: ServiceSet, arguments: argparse.Namespace) -> None:
    platform, fault = service_set.control, arguments.fault
    if fault == "members":
        rows = [(row.name, row.pid or None, row.role, row.address) for row in platform.members()]
        output.print_rows(arguments.json, ("member", "pid", "role", "client"), rows)
    elif fault == "add":
        added = platform.add_rule(**{name: getattr(arguments, name) for name in FIELDS})
        sys.stdout.write(f"{added['id']}\n")
    elif fault == "rules":
        columns = ("id", "service", "rule", "fired", "active")
        output.print_rows(arguments.json, columns, [[row[name] for name in columns] for row in platform.rules()])
    elif fault == "requests":
        for request in platform.requests(arguments.service):
            output.print_result(arguments, request, {**request._asdict(), "time": output.milliseconds(request.time)})
    elif fault == "reset":
        service_set.reset(arguments.service)
    elif fault == "expire":
        service_set.get(ZooKeeperService).expire((arguments.session, arguments.password))
    elif fault == "rebalance":
        service_set.get(KafkaService).rebalance(arguments.group)
    elif fault == "move-coordinator":
        service_set.get(KafkaService).move_coordinator(arguments.id, transactional=arguments.transactional)
    elif fault == "heal":
        platform.send(messages.Heal())
    elif fault == "advance":
        platform.send(messages.Advance(arguments.service, seconds=arguments.seconds))
    elif fault == "cut":
        platform.send(messages.Cut(arguments.member, others=arguments.others, clients=arguments.clients))
    elif fault == "delay":
        if not 0 <= arguments.ms <= 60_000:
            raise UsageError(f"a delay is 0 to 60000 milliseconds, found {arguments.ms}")
        platform.send(messages.Delay(arguments.member, ms=arguments.ms))
    else:
        platform.send(messages.MEMBER_FAULTS[fault](arguments.member))
        if fault in ("start", "resume"):
            platform.send(messages.Serve([arguments.member]))
