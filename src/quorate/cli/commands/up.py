"""``quorate up``: runs a local cluster, with one process per member.

Once all members are serving, it prints lines for scripts on standard output: ``ready``, then each service's name and
addresses. Messages for people go to standard error.
"""

import argparse
import math
import os
import sys
from collections.abc import Sequence
from contextlib import suppress

from quorate.cli import detach, logs, output, up_options
from quorate.cluster import console_launcher, discovery, start
from quorate.cluster.data_dir import SUPERVISOR_LOG, adopt
from quorate.cluster.description import ClusterDescription
from quorate.cluster.member import MemberSpec
from quorate.cluster.services import HOST
from quorate.common.time_units import MINUTE, SECOND

_DETACH_TIMEOUT = 2 * MINUTE


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "A member that dies is restarted, but a Redis server only after 5 s, so that a failover can happen first. The "
        "members exit when `quorate up` exits, even if it is killed. If a port from --port or --port-base is busy, the "
        "start fails. With --port-base N, the first member's ports are at these offsets from N. ZooKeeper: clients 0, "
        "members 10 and 20, admin server 30. Key-value store: clients 40, status and metrics 45, members 50. Consul: "
        "server 55, HTTP 60, agent 65. Sentinel: 80. Redis: 90. Kafka: metrics 70, broker 100, controller 110."
    )
    parser.add_argument(
        "--data-dir",
        metavar="DIR",
        default=os.environ.get(discovery.VARIABLE) or discovery.DEFAULT_DATA_DIR,
        help="the folder for configuration, data and logs (default: $QUORATE_DATA_DIR, or ./data)",
    )
    parser.add_argument(
        "--temporary",
        action="store_true",
        help="create the data folder, which must not exist, and delete it at exit; the members omit fsync",
    )
    parser.add_argument(
        "--adopt", action="store_true", help="trust a data folder from elsewhere, whose files can run programs"
    )
    up_options.add_arguments(parser)
    lifetime = parser.add_mutually_exclusive_group()
    lifetime.add_argument(
        "-d", "--detach", action="store_true", help="return once the cluster is ready; `quorate down` stops it"
    )
    lifetime.add_argument(
        "--with-parent",
        metavar="PID",
        type=int,
        nargs="?",
        const=os.getppid(),
        help="stop when the parent process exits; with its PID, also if it has exited already",
    )
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=float,
        help=f"fail if the start takes longer "
        f"(default: {_DETACH_TIMEOUT / SECOND:g} with --detach, otherwise no limit)",
    )
    parser.add_argument(
        "--faults",
        action="store_true",
        help="enable network and request faults, clock changes and data resets with `quorate fault`, and the "
        "console's fault buttons; slightly slower",
    )
    parser.add_argument(
        "--no-safeguards",
        dest="safeguards",
        action="store_false",
        help="turn off safeguards that the originals lack, as test clusters do; this can lose writes",
    )
    console = parser.add_mutually_exclusive_group()
    console.add_argument(
        "--console-port",
        metavar="N",
        type=int,
        help=f"the web console's port on {HOST} (default: {console_launcher.USUAL_PORT}, or a free one)",
    )
    console.add_argument("--no-console", action="store_true", help="do not serve the web console")
    logs.add_argument(parser)
    output.add_argument(parser)


def run(arguments: argparse.Namespace) -> int:
    """Run the cluster until SIGINT or SIGTERM, and return 0. Raises UsageError before anything is started."""
    # Fork first: on macOS, a forked child can crash in the resolver if its parent has used it.
    release = detach.fork() if arguments.detach else None

    def ready(members: Sequence[MemberSpec], console: str | None) -> None:
        _print_addresses(arguments, members, console)
        if release is not None:
            release(os.path.join(arguments.data_dir, SUPERVISOR_LOG))

    if arguments.adopt:
        adopt(arguments.data_dir)
    up_options.recall_services(arguments)
    description = _describe(arguments)
    return start.run(description, ready, repeat_table=sys.stderr.isatty() and not arguments.detach)


def _describe(arguments: argparse.Namespace) -> ClusterDescription:
    default_timeout = _DETACH_TIMEOUT / SECOND if arguments.detach else math.inf
    # A test's cluster has no console, unless a port is given.
    wants_console = arguments.with_parent is None or arguments.console_port is not None
    return ClusterDescription(
        up_options.producers(arguments),
        arguments.data_dir,
        temporary=arguments.temporary,
        fsync=arguments.fsync,
        faults=arguments.faults or bool(arguments.upstream),
        safeguards=arguments.safeguards,
        log_level=arguments.log_level,
        timeout=default_timeout if arguments.timeout is None else up_options.timeout(arguments.timeout),
        console=wants_console and not arguments.no_console,
        console_port=arguments.console_port,
        parent=arguments.with_parent,
    )


def _print_addresses(arguments: argparse.Namespace, members: Sequence[MemberSpec], console: str | None) -> None:
    endpoints: dict[str, list[str]] = {}
    for member in members:
        for endpoint, address in {**member.endpoints, **member.advertised}.items():
            endpoints.setdefault(endpoint, []).append(address)
    if console is not None:
        with suppress(OSError):
            sys.stderr.write(f"console {console}\n")
    try:
        if arguments.json:
            data_dir = os.path.realpath(arguments.data_dir)
            output.print_json({"data_dir": data_dir, "endpoints": endpoints, "console": console})
        else:
            lines = [f"{endpoint} {','.join(addresses)}\n" for endpoint, addresses in endpoints.items()]
            sys.stdout.write("".join(["ready\n", *lines]))
        sys.stdout.flush()
    except BrokenPipeError:
        # The reader has exited. Keep the interpreter from flushing again at shutdown.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
