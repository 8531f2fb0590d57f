"""``quorate fault``: what tests do to the members of a running ``quorate up``.

A member is called ``zookeeper/2``, or by its role: ``zookeeper/leader``. The command returns when the fault has struck, or is over.
"""

import argparse
import re
import sys
from contextlib import closing

from quorate.common.text_table import table
from quorate.errors import UsageError
from quorate.testing.parts import SERVICE_TYPES, ServiceSet
from quorate.testing.zookeeper import ZooKeeper

_MEMBER = {
    "kill": "end a member at once (SIGKILL); it stays dead until `start`",
    "stop": "end a member cleanly; it stays so until `start`",
    "start": "start a member again, and wait until it serves",
    "pause": "halt a member's process",
    "resume": "let it go on, and wait until it serves",
}

_NAMED = "such as zookeeper/2, or by its role: zookeeper/leader"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--data-dir", metavar="DIR", default="./data", help="the folder of `quorate up` (default: ./data)"
    )
    faults = parser.add_subparsers(dest="fault", metavar="FAULT", required=True)
    for name, purpose in _MEMBER.items():
        faults.add_parser(name, help=purpose, description=purpose).add_argument("member", metavar="MEMBER", help=_NAMED)
    cut = faults.add_parser("cut", help="cut a member's network (needs `quorate up --faults`)")
    cut.add_argument("member", metavar="MEMBER", help=_NAMED)
    cut.add_argument("others", metavar="OTHER", nargs="*", help="from whom (default: all other members)")
    cut.add_argument("--clients", action="store_true", help="from its clients, too")
    delay = faults.add_parser("delay", help="slow down a member's network (needs `quorate up --faults`)")
    delay.add_argument("member", metavar="MEMBER", help=_NAMED)
    delay.add_argument("ms", metavar="MILLISECONDS", type=int)
    advance = faults.add_parser("advance", help="let time pass for what expires (needs `quorate up --faults`)")
    advance.add_argument("service", metavar="SERVICE", help="zookeeper, kv or kafka")
    advance.add_argument("seconds", metavar="SECONDS", type=float)
    expire = faults.add_parser("expire", help="end the session of a ZooKeeper client now")
    expire.add_argument("session", metavar="SESSION", type=_session, help="its id: decimal, or hexadecimal with 0x")
    expire.add_argument("password", metavar="PASSWORD", type=_password, help="its password: 32 hexadecimal digits")
    reset = faults.add_parser("reset", help="delete all data of clients (needs `quorate up --faults`)")
    reset.add_argument(
        "service", metavar="SERVICE", nargs="?", choices=SERVICE_TYPES, help="%(choices)s (default: all)"
    )
    faults.add_parser("heal", help="end all cuts and delays")
    faults.add_parser("members", help="list the members")


def _session(text: str) -> int:
    if not re.fullmatch(r"0x[0-9a-fA-F]{1,16}|[1-9][0-9]{0,18}", text) or int(text, 0) >= 1 << 63:
        raise argparse.ArgumentTypeError(f"invalid value {text!r}, expected for example 0x100000a2b3c0001")
    return int(text, 0)


def _password(text: str) -> bytes:
    if not re.fullmatch(r"[0-9a-fA-F]{32}", text):
        raise argparse.ArgumentTypeError("invalid value, expected 32 hexadecimal digits")
    return bytes.fromhex(text)


def run(arguments: argparse.Namespace) -> int:
    """Raises UsageError, ClusterError."""
    with closing(ServiceSet(arguments.data_dir)) as parts:
        _inject(parts, arguments)
    return 0


def _inject(parts: ServiceSet, arguments: argparse.Namespace) -> None:
    platform, fault = parts.control, arguments.fault
    if fault == "members":
        rows = [
            (row["name"], str(row["pid"] or "-"), row["role"], row["address"]) for row in platform.request("members")
        ]
        sys.stdout.write(table([("member", "pid", "role", "client"), *rows]))
    elif fault == "reset":
        parts.reset(arguments.service)
    elif fault == "expire":
        parts.get(ZooKeeper).expire((arguments.session, arguments.password))
    elif fault == "heal":
        platform.request("heal")
    elif fault == "advance":
        platform.request("advance", service=arguments.service, seconds=arguments.seconds)
    elif fault == "cut":
        platform.request("cut", member=arguments.member, others=arguments.others, clients=arguments.clients)
    elif fault == "delay":
        if not 0 <= arguments.ms <= 60_000:
            raise UsageError(f"a delay is 0 to 60000 milliseconds, found {arguments.ms}")
        platform.request("delay", member=arguments.member, ms=arguments.ms)
    else:
        platform.request(fault, member=arguments.member)
        if fault in ("start", "resume"):
            platform.request("serve", members=[arguments.member])
