"""``quorate up``: a whole platform on this machine, one process per member, on loopback.

Standard output carries some lines once all members serve, for scripts to wait for: ``ready``, then for each service its name and
addresses. Everything for people goes to standard error.
"""

import argparse
import os
import sys

from quorate import __version__
from quorate.cli import logs
from quorate.cluster.child import Child, RoleProbe
from quorate.cluster.data_dir import CONTROL, PORTS_SPANNED, USUAL_BASE, DataFolder
from quorate.cluster.services import HOST, SERVICES, Service
from quorate.cluster.supervisor import Supervisor
from quorate.errors import UsageError
from quorate.runtime.disk.secret_files import restrict_umask


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--data-dir", metavar="DIR", default="./data", help="where everything is kept (default: ./data)"
    )
    parser.add_argument(
        "--port-base",
        metavar="N",
        type=int,
        help=f"first of {PORTS_SPANNED} ports to use (default: as before, or {USUAL_BASE}, or free ones)",
    )
    parser.add_argument(
        "--nodes", type=int, choices=(1, 3, 5), help="members of the ensemble (default: as before, or 3)"
    )
    parser.add_argument(
        "--services",
        metavar="NAME[,NAME]",
        default=",".join(SERVICES),
        help="what to start (default: %(default)s); kv also serves Consul's API, and with zookeeper the service registry",
    )
    parser.add_argument(
        "--with-parent", action="store_true", help="end when the process that started this one has ended"
    )
    parser.add_argument(
        "--faults",
        action="store_true",
        help="let `quorate fault` cut and slow down the members' network, move their time and delete their data; costs some speed",
    )
    logs.add_argument(parser)


def run(arguments: argparse.Namespace) -> int:
    """Start the platform and stay until SIGINT or SIGTERM; 0 then. Raises UsageError before anything is started."""
    wanted = list(dict.fromkeys(arguments.services.split(",")))
    for name in wanted:
        if name not in SERVICES:
            by = [service.name for service in SERVICES.values() if name in service.endpoints]
            hint = f"; {name} comes with {by[0]}" if by else ""
            raise UsageError(f"there is no service {name!r}; the services are: {', '.join(SERVICES)}{hint}")
    base = arguments.port_base
    if base is not None and not 1 <= base <= 65536 - PORTS_SPANNED:
        raise UsageError(f"--port-base must be from 1 to {65536 - PORTS_SPANNED}, as {PORTS_SPANNED} ports follow it")
    restrict_umask()
    folder = DataFolder(arguments.data_dir)
    for change in folder.choose_ports(arguments.nodes, base, None if arguments.with_parent else USUAL_BASE):
        sys.stderr.write(f"{change}\n")
    folder.write(wanted)
    children: list[Child] = []
    lines = ["ready"]
    for service in [service for name, service in SERVICES.items() if name in wanted]:
        ports = folder.ports[service.name]
        program = ""
        if service.program is not None:
            try:
                program = service.program(folder.member(service.name, 1))
            except UsageError as error:
                sys.stderr.write(f"{error}\n")
                wanted.remove(service.name)
                folder.write(wanted)
                continue
        first: Child | None = None
        for number in range(1, folder.nodes + 1):
            children.append(_child(folder, service, number, arguments.log_level, program, first))
            first = first or children[-1]
        lines += [
            f"{name} {','.join(f'{HOST}:{member[port]}' for member in ports)}"
            for name, port in service.endpoints.items()
        ]

    def ready() -> None:
        try:
            sys.stdout.write("\n".join(lines) + "\n")
            sys.stdout.flush()
        except BrokenPipeError:
            # whoever waited is gone; the shutdown must not try to flush once more
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())

    return Supervisor(
        f"quorate {__version__}, data in {folder.path}",
        children,
        folder.lock,
        ready,
        control=os.path.join(folder.path, CONTROL),
        network=arguments.faults,
        with_parent=arguments.with_parent,
    ).run()


def _child(
    folder: DataFolder, service: Service, number: int, log_level: str, program: str, first: Child | None
) -> Child:
    """``program`` is empty where the member is one of ours. ``first``: of the same service."""
    where = folder.member(service.name, number)
    file, log = os.path.join(where, service.file), os.path.join(where, "log")
    ports = folder.ports[service.name][number - 1]
    port = ports[next(iter(service.endpoints.values()))]
    name, address, page = f"{service.name}/{number}", f"{HOST}:{port}", service.page(ports)
    if not program:
        command = [sys.executable, *service.command, file, "--log-level", log_level]
        return Child(
            name, address, page, command, log, ports=ports, no_clock_advance_reason=service.no_clock_advance_reason
        )

    def role(response: bytes) -> str:
        return (service.status([response]) or ("",))[0]

    role_probe = RoleProbe(HOST, port, service.probes[0], role, service.pause)
    # others may look for the first one when they start, and not again for a while
    return Child(name, address, page, [program, file], log, role_probe, first, ports, service.no_clock_advance_reason)
