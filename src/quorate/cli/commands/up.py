"""``quorate up``: runs a local cluster, with one process per member.

Once all members are serving, it prints lines for scripts on standard output: ``ready``, then each service's name and
addresses. Messages for people go to standard error.
"""

import argparse
import math
import os
import shutil
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import partial

from quorate import __version__
from quorate.cli import detach, logs, output, up_format, up_options
from quorate.cli.up_kept_options import KeptOptions
from quorate.cluster import console_launcher, discovery
from quorate.cluster.child import Child, RoleProbe
from quorate.cluster.data_dir import CONTROL, MEMBER_LOG, PORTS_SPANNED, SUPERVISOR_LOG, USUAL_BASE, DataFolder
from quorate.cluster.security import read_tables, secured_options, secured_probes
from quorate.cluster.services import HOST, SERVICES, ClusterOptions, Service, postgres
from quorate.cluster.supervisor import STOP_SIGNALS, STOP_TIMEOUT, Supervisor
from quorate.common.time_units import MINUTE, SECOND
from quorate.errors import UsageError
from quorate.runtime.disk.secret_files import restrict_umask
from quorate.runtime.process import syscalls

_DETACH_TIMEOUT = 2 * MINUTE
_HTTP_HOSTS = "QUORATE_HTTP_HOSTS"


def add_arguments(parser: argparse.ArgumentParser) -> None:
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
    parser.add_argument("--owner", type=int, default=0, help=argparse.SUPPRESS)  # The fork server's client.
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
    if not arguments.temporary:
        return _supervise(arguments, release)
    # For a path such as new/../old/., makedirs would not report that the directory exists.
    arguments.data_dir = os.path.realpath(arguments.data_dir)
    with _temporary(arguments.data_dir), nullcontext() if arguments.fsync else syscalls.without_syncs():
        return _supervise(arguments, release)


@contextmanager
def _temporary(path: str) -> Iterator[None]:
    """Create a directory, and delete it at the end of the block. Raises UsageError if it exists."""
    # These signals wait for the supervisor's handlers, because they would skip the deletion.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    try:
        try:
            os.makedirs(path, 0o700)
        except FileExistsError:
            raise UsageError(f"--temporary: {path} exists, expected a new name in --data-dir") from None
        # While it is open, a directory that takes its place cannot get the same inode.
        created = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            yield
        finally:
            with suppress(OSError):
                if os.path.samestat(os.fstat(created), os.stat(path)):
                    shutil.rmtree(path, ignore_errors=True)
            os.close(created)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _supervise(arguments: argparse.Namespace, release: Callable[[str], None] | None) -> int:
    of_a_test = arguments.with_parent is not None
    sizes = up_options.services(arguments)
    proxied = up_options.upstream(arguments)
    arguments.faults |= bool(proxied)
    # The members must not know of an upstream service, or Consul's would register its instances in that ZooKeeper.
    service_names = [name for name in SERVICES if name in sizes and name not in proxied]
    fixed = up_options.ports(arguments, sizes)
    kept = KeptOptions(arguments.data_dir)
    options = _options(arguments, kept, service_names)
    if arguments.timeout is not None and not arguments.timeout > 0:
        raise UsageError(f"--timeout: expected a positive number of seconds, found {arguments.timeout:g}")
    base = arguments.port_base
    if base is not None and not 1 <= base <= 65536 - PORTS_SPANNED:
        raise UsageError(f"--port-base must be from 1 to {65536 - PORTS_SPANNED}, as {PORTS_SPANNED} ports follow it")
    upstream = None
    if proxied:
        from quorate.cluster.upstream import Upstream

        upstream = Upstream(proxied)
    restrict_umask()
    folder = DataFolder(arguments.data_dir, options)
    first = None if of_a_test else USUAL_BASE
    changes = folder.choose_ports(arguments.nodes, base, first, sizes=sizes, fixed=fixed)
    if options.settings:
        from quorate.cli.up_settings import check

        for name in filter(options.settings.get, service_names):
            check(SERVICES[name], folder.layout(name, 1, service_names))
    sys.stderr.writelines(f"{change}\n" for change in changes)
    sys.stderr.write(up_options.exposure_warning(options.bind))
    if "consul" in service_names:
        # The agents inherit this, and otherwise refuse requests for the advertised name.
        os.environ[_HTTP_HOSTS] = f"{os.environ.get(_HTTP_HOSTS, '')} {options.host}"
    folder.write(service_names)
    if not arguments.temporary:
        kept.save()
    children = _children(folder, service_names, arguments.log_level)
    if "postgres" in service_names:
        sys.stderr.write(postgres.login_hint(folder.layout("postgres", 1, service_names)))
    description = discovery.describe(folder, service_names)
    if upstream is not None:
        children += upstream.add(folder, description)
    lines = ["ready", *(f"{name} {','.join(addresses)}" for name, addresses in description["advertised"].items())]

    console = _console(arguments, folder.path, secured=bool(description["credentials"]))

    def ready() -> None:
        if console is not None:
            with suppress(OSError):
                sys.stderr.write(f"console {console.url}\n")
        try:
            if arguments.json:
                fields = {"data_dir": description["data_dir"], "endpoints": description["advertised"]}
                output.print_json({**fields, "console": None if console is None else console.url})
            else:
                sys.stdout.write("\n".join(lines) + "\n")
            sys.stdout.flush()
        except BrokenPipeError:
            # The reader has exited. Keep the interpreter from flushing again at shutdown.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        if release is not None:
            release(os.path.join(folder.path, SUPERVISOR_LOG))

    supervisor = Supervisor(
        f"quorate {__version__}, data in {folder.path}",
        children,
        folder.lock,
        ready,
        # A clean shutdown saves data, and waits for members that a fault has removed.
        0 if arguments.temporary else STOP_TIMEOUT / SECOND,
        control=os.path.join(folder.path, CONTROL),
        network=arguments.faults,
        parent=arguments.with_parent,
        owner=arguments.owner,
        description={**description, "faults_api": console.faults_api if console else {}},
        console=console,
        repeat_table=sys.stderr.isatty() and not arguments.detach,
        ready_seconds=arguments.timeout or (_DETACH_TIMEOUT / SECOND if arguments.detach else math.inf),
    )
    # A test's cluster is not recorded, so that commands never find it by accident.
    with nullcontext() if of_a_test else discovery.recorded(folder.path):
        return supervisor.run()


def _options(arguments: argparse.Namespace, kept: KeptOptions, started: list[str]) -> ClusterOptions:
    """Add the command line's options to ``kept``, and return those that apply to this start. Raises UsageError."""
    settings, hosts = up_options.settings(arguments, started), up_options.hosts(arguments)
    tables = read_tables(arguments.security, started) if arguments.security else {}
    notes = kept.drop(arguments.unset) + kept.update(settings, tables)
    if not arguments.temporary:
        sys.stderr.write(notes)
    options = ClusterOptions(kept.by_service(), *hosts)
    options = options._replace(temporary=arguments.temporary, faults=arguments.faults, safeguards=arguments.safeguards)
    if not kept.security:
        return options
    return secured_options(options, kept.security, arguments.security or kept.path, started)


def _console(arguments: argparse.Namespace, data_dir: str, secured: bool) -> console_launcher.ConsoleLauncher | None:
    """Listen on the console's port. A test's cluster has no console, unless a port is given. Raises UsageError."""
    if arguments.no_console or (arguments.with_parent is not None and arguments.console_port is None):
        return None
    listener = console_launcher.listen(HOST, arguments.console_port)
    if arguments.console_port is None and listener.getsockname()[1] != console_launcher.USUAL_PORT:
        sys.stderr.write(f"the console's default port {console_launcher.USUAL_PORT} is in use, so it gets another\n")
    return console_launcher.ConsoleLauncher(listener, data_dir, arguments.faults, secured)


def _children(folder: DataFolder, service_names: list[str], log_level: str) -> list[Child]:
    """Describe the members of these services. A service whose program is missing is removed from the list."""
    children: dict[str, list[Child]] = {}
    for service in [SERVICES[name] for name in service_names]:
        program = ""
        if service.program is not None:
            try:
                program = service.program(folder.member(service.name, 1))
            except UsageError as error:
                if service.optional:
                    raise
                sys.stderr.write(f"{error}\n")
                service_names.remove(service.name)
                folder.write(service_names)
                continue
        numbers = range(1, len(folder.ports[service.name]) + 1)
        children[service.name] = [_child(folder, service, number, log_level, program) for number in numbers]
        for number, child in enumerate(children[service.name], 1):
            child.prepare = partial(up_format.prepare, folder, service.name, number, service_names)
            child.proxy = service.proxy(folder.layout(service.name, number, service_names))
    for child in children.get("postgres", ()):
        from quorate.cluster import postgres_process

        child.launch = postgres_process.launch
    # A replica or a sentinel that finds a Redis server absent tries again only a second later.
    servers = children.get("redis", [])
    for child in servers[1:]:
        child.after = servers[:1]
    for child in children.get("sentinel", ()):
        child.after = servers
    return [child for members in children.values() for child in members]


def _child(folder: DataFolder, service: Service, number: int, log_level: str, program: str) -> Child:
    """Describe one member. ``program`` is empty for Quorate's own servers."""
    where = folder.member(service.name, number)
    file, log = os.path.join(where, service.file), os.path.join(where, MEMBER_LOG)
    ports = folder.ports[service.name][number - 1]
    host, port = folder.options.local_host, service.port(ports)
    name, address, page = f"{service.name}/{number}", f"{host}:{port}", service.page(ports)
    # A page on a client port follows --bind. The other ports stay on loopback.
    for key in service.endpoints.values():
        page = page.replace(f"//{HOST}:{ports[key]}/", f"//{host}:{ports[key]}/")
    if not program:
        command = [sys.executable, *service.command, file, "--log-level", service.log_levels.get(log_level, log_level)]
        return Child(
            name, address, page, command, log, ports=ports, no_clock_advance_reason=service.no_clock_advance_reason
        )
    service = secured_probes(service, service.credentials(folder.layout(service.name, number, ())))

    def role(response: bytes) -> str:
        return (service.status([response]) or ("",))[0]

    role_probe = RoleProbe(host, port, service.probes[0], role, service.pause)
    return Child(name, address, page, [program, file], log, role_probe, ports, service.no_clock_advance_reason)
