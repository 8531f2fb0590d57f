"""``quorate run``: runs a command with a cluster of its own, whose addresses are in the command's environment.

The exit status is that of the command, or 128 plus the number of the signal that ended it. As with ``env`` and
``docker run``, it is 125 if the cluster does not start, 126 if the command cannot be executed, and 127 if it is
missing. It is 1 if the command succeeds although one of its fault rules never fired.

Signals stay blocked in all threads, and the main thread waits for them. So no signal can interrupt the clean-up.
"""

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Collection
from concurrent.futures import Future
from contextlib import closing, suppress
from typing import Final, NamedTuple

from quorate import faults
from quorate.cli import interrupts, logs, output, run_variables, up_options
from quorate.cluster import discovery, messages, unsupported_requests
from quorate.cluster.control_client import ControlClient
from quorate.cluster.description import ClusterDescription
from quorate.cluster.inspection.errors import AlreadyExistsError
from quorate.common.text_table import printable
from quorate.errors import QuorateError, UsageError
from quorate.runtime.process import host_names, pdeathsig, syscalls
from quorate.testing.kafka import KafkaService
from quorate.testing.supervisor_process import SupervisorProcess
from quorate.testing.variables import cluster_variables, unresolved_names

NO_CLUSTER: Final = 125
_NOT_EXECUTABLE: Final = 126
NOT_FOUND: Final = 127
_SIGNALLED: Final = 128
_KEYBOARD: Final = (signal.SIGINT, signal.SIGQUIT)
_FORWARDED: Final = (*_KEYBOARD, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
_TOPIC: Final = re.compile(r"([\w.-]{1,249})(?::([1-9][0-9]{0,8})(?::([1-9]))?)?", re.ASCII)
_OTHER_SERVERS: Final = re.compile(r"QUORATE_(KAFKA|ZOOKEEPER|KV|HTTP|CACERT|CERT|CERT_KEY|FAULTS_URL|FAULTS_TOKEN)")
"""The variables that would direct Quorate's commands to servers other than those of ``QUORATE_DATA_DIR``."""
_UNUSED_HINT: Final = "it may use a server of its own, as with @EmbeddedKafka or Testcontainers"


class _Topic(NamedTuple):
    name: str
    partitions: int | None
    replication_factor: int | None


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.usage = "%(prog)s [OPTION …] -- COMMAND [ARGUMENT …]"
    parser.epilog = (
        "The exit status is that of COMMAND, or 128 + N if signal N ends COMMAND or interrupts the cluster's start. "
        "It is 1 if COMMAND succeeds, but leaves behind a fault rule that never fired, and 2 if an option or a file "
        "is malformed. It is 125 if the cluster cannot start, 126 if COMMAND cannot be executed, and 127 if it does "
        "not exist. COMMAND can use the terminal, and receives signals such as Ctrl-C. If `quorate run` is killed "
        "with SIGKILL, COMMAND gets SIGTERM, and the cluster is still removed."
    )
    parser.add_argument(
        "--topic",
        metavar="NAME[:PARTITIONS[:REPLICAS]]",
        type=_topics,
        action="extend",
        default=[],
        help="a Kafka topic to create first, such as orders:3 (may be repeated)",
    )
    run_variables.add_argument(parser)
    up_options.add_arguments(parser)
    parser.set_defaults(services="kafka")
    parser.add_argument(
        "--data-dir", metavar="DIR", help="keep the data and the logs in this folder (default: a temporary one)"
    )
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=float,
        default=120.0,
        help="fail if the members' start takes longer (default: %(default)g)",
    )
    logs.add_argument(parser)
    parser.add_argument("words", metavar="COMMAND", nargs=argparse.REMAINDER, help="the command and its arguments")


def _topics(text: str) -> list[_Topic]:
    topics = []
    for item in text.split(","):
        if (match := _TOPIC.fullmatch(item)) is None:
            raise argparse.ArgumentTypeError(f"invalid value {item!r}, expected for example orders or orders:3")
        name, *counts = match.groups()
        partitions, replicas = (int(count) if count else None for count in counts)
        topics.append(_Topic(name, partitions, replicas))
    return topics


def run(arguments: argparse.Namespace) -> int:
    """Return the exit status, once the cluster has stopped. Raises UsageError or ClusterError."""
    description = describe(arguments)
    if not (words := command(arguments, "run")):
        return NOT_FOUND

    # A signal that was ignored at start-up (nohup) stays ignored, also in the command.
    signals = [signal.SIGCHLD, *(number for number in _FORWARDED if signal.getsignal(number) != signal.SIG_IGN)]
    signal.signal(signal.SIGCHLD, lambda *_: None)  # macOS discards SIGCHLD if it has no handler.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    with closing(SupervisorProcess(description)) as supervisor:
        started = _in_background(lambda: prepare(supervisor, arguments, report))
        while (number := signal.sigwait(signals)) == signal.SIGCHLD and not started.done():
            pass
        if number != signal.SIGCHLD:
            return _SIGNALLED + number
        try:
            environment = started.result()
            names = _host_names(supervisor.data_dir)
        except (QuorateError, OSError) as error:
            report(str(error))
            return NO_CLUSTER
        with unsupported_requests.reported(supervisor.data_dir, report), host_names.provided(names) as hosts:
            return _execute(words, environment | hosts, signals, mask) or _check_use(supervisor.data_dir)


def _host_names(data_dir: str) -> dict[str, str]:
    """Map the containers' host names to IP addresses. Omit and report names that will not resolve on this system."""
    with closing(ControlClient(data_dir)) as control:
        members = control.members()
    names = {name: min(member.named).rpartition(":")[0] for member in members if member.named for name in member.names}
    if names and not host_names.is_supported():
        names = {}
    for line in unresolved_names(members, names):
        report(line)
    return names


def command(arguments: argparse.Namespace, name: str) -> list[str]:
    """Return the command line to run. Raises UsageError.

    If the program does not exist, report that and return an empty list.
    """
    words: list[str] = arguments.words[1:] if arguments.words[:1] == ["--"] else arguments.words
    if not words:
        raise UsageError(f"a command to run is missing, as in quorate {name} -- pytest (see quorate {name} --help)")
    if shutil.which(words[0]) is None and not (os.sep in words[0] and os.path.exists(words[0])):
        if words is arguments.words and "--" in words:
            raise UsageError(
                f"{words[0]!r} is neither an option nor a command, expected for example "
                f"quorate {name} --services kafka,zookeeper --topic orders:3 -- COMMAND"
            )
        report(f"{words[0]}: there is no such command{_command_hint(words[0])}")
        return []
    return words


def _command_hint(program: str) -> str:
    """Return a hint for a command that is written as if a shell would run it, or "" if no hint applies."""
    if re.match(r"\w+=", program):
        return "; to set a variable, use --env NAME=VALUE"
    if " " in program:
        return "; give its words without quotes, or use sh -c"
    if os.path.isfile(program):
        return f"; for this file, use ./{program}, or name the program that runs it"
    return ""


def _check_use(data_dir: str) -> int:
    """Report unused services. Return 1 if a fault rule never fired, because a test has then passed without it."""
    # The command may have stopped the cluster with `quorate down`.
    with suppress(UsageError), closing(ControlClient(data_dir)) as control:
        if unused := _unused_services(control):
            report(f"warning: the application sent no request to {' or '.join(unused)}; {_UNUSED_HINT}")
        return output.print_failure(control.never_fired(control.rules()))
    return 0


def _unused_services(control: ControlClient) -> list[str]:
    """Return the services that log their requests, and have logged none."""
    started = {member.service for member in control.members()}
    unseen = {"consul", "zookeeper"} if "consul" in started else set()  # Clients may use Eureka's API or DNS instead.
    if "ca" in control.describe().credentials.get("redis", {}):
        unseen.add("redis")  # Its proxy cannot read TLS.
    used = {request.service for request in control.requests(since=0)}
    used |= {rule["service"] for rule in control.rules()}  # A rule has fired, or has a message of its own.
    return [name for name in faults.SERVICES if name in started - unseen - used]


def describe(arguments: argparse.Namespace) -> ClusterDescription:
    """Check the options, hide the secrets among them, and return the cluster to start. Raises UsageError."""
    description = ClusterDescription(
        up_options.producers(arguments),
        arguments.data_dir or "",
        fsync=arguments.fsync,
        log_level=arguments.log_level,
        timeout=up_options.timeout(arguments.timeout),
        console=True,
        console_port=0,
    )
    topics = [topic.name for topic in arguments.topic]
    if topics and "kafka" not in description.services:
        raise UsageError("--topic: kafka is not started; add it to --services")
    for name in topics:
        if topics.count(name) > 1:
            raise UsageError(f"--topic: {name} is given more than once")
    return description


def _in_background(work: Callable[[], dict[str, str]]) -> Future[dict[str, str]]:
    """Call ``work`` on a thread that does not delay the exit. SIGCHLD tells the main thread that ``work`` has ended."""
    future: Future[dict[str, str]] = Future()

    def call() -> None:
        try:
            future.set_result(work())
        except Exception as error:
            future.set_exception(error)
        os.kill(os.getpid(), signal.SIGCHLD)

    threading.Thread(target=call, daemon=True).start()
    return future


def prepare(
    supervisor: SupervisorProcess, arguments: argparse.Namespace, warn: Callable[[str], None]
) -> dict[str, str]:
    """Wait for the cluster, create the topics, and return the command's environment."""
    environment = {name: value for name, value in os.environ.items() if not _OTHER_SERVERS.fullmatch(name)}
    variables = {discovery.VARIABLE: os.path.abspath(supervisor.data_dir)}
    with closing(supervisor.connect()) as service_set:
        for warning in supervisor.warnings:
            warn(warning)
        for topic in arguments.topic:
            try:
                service_set.get(KafkaService).create_topic(*topic)
            except AlreadyExistsError:
                where = "the upstream Kafka" if "kafka" in service_set.upstream else supervisor.data_dir
                warn(f"warning: {where} already has the topic {topic.name}, which is not changed")
        variables |= cluster_variables(service_set, service_set.names)
        variables |= service_set.control.describe().faults_api
    if "PGHOST" in variables:
        # Remove the variables that libpq prefers to PGHOST, because they would lead the command to another database.
        environment = {name: value for name, value in environment.items() if name not in ("PGHOSTADDR", "PGSERVICE")}
    return environment | run_variables.complete(variables, arguments.env)


def _execute(words: list[str], environment: dict[str, str], signals: Collection[int], mask: Collection[int]) -> int:
    """Run the command with the signal ``mask``, forward the ``signals`` to it, and return its exit status."""
    die_with_parent = pdeathsig.die_with_parent(signal.SIGTERM)
    add_names = host_names.preexec(environment)

    def before_exec() -> None:
        if add_names:
            add_names()
        die_with_parent()
        # Send the command's pid to the supervisor. Do it between fork and exec, when the pid is already known but the
        # command cannot add a fault rule yet.
        with suppress(QuorateError), closing(ControlClient(environment[discovery.VARIABLE])) as control:
            control.send(messages.TestProcess(os.getpid()))
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    try:
        # The command inherits all of the caller's descriptors, such as those of make's job server.
        child = subprocess.Popen(words, env=environment, close_fds=False, preexec_fn=before_exec)
    except OSError as error:
        report(f"{words[0]} cannot be executed: {(error.strerror or str(error)).lower()}")
        return _NOT_EXECUTABLE
    while (status := child.poll()) is None:
        number, from_process = syscalls.wait_for_signal(signals)
        has_received = number in _KEYBOARD and not from_process and _shares_the_terminal(child.pid)
        if number != signal.SIGCHLD and not has_received:
            child.send_signal(number)
    return status if status >= 0 else _SIGNALLED - status


def _shares_the_terminal(pid: int) -> bool:
    """Return whether pressing a key such as Ctrl-C sends a signal to both this process and its child."""
    try:
        return os.getpgid(pid) == os.getpgrp() and interrupts.in_foreground()
    except OSError:
        return False


def report(message: str) -> None:
    """Print a line to standard error, if that is open."""
    with suppress(OSError):
        sys.stderr.write(f"quorate: {printable(message)}\n")
