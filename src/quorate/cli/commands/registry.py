"""``quorate registry``: registers, lists and watches services, in Quorate's registry or a Consul agent."""

import argparse
import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from quorate.cli import duration, output, running_cluster, tls
from quorate.clients.registry import aio
from quorate.clients.registry.records import ServiceInstance
from quorate.clients.registry.sync import Client
from quorate.common import user_files
from quorate.errors import QuorateError, UsageError
from quorate.runtime.disk.secret_files import describe_access_error, hide_arguments

ENVIRONMENT, TOKEN = "QUORATE_HTTP", "CONSUL_HTTP_TOKEN"
TOKEN_FILE = "CONSUL_HTTP_TOKEN_FILE"


def connection_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the connection options, which ``quorate lock`` shares."""
    running_cluster.add_target_arguments(parser, "HTTP addresses of members", "consul", ENVIRONMENT, "request")
    parser.add_argument(
        "--token",
        help=f"the Consul ACL token; other users can see it while the command starts (default: ${TOKEN})",
    )
    parser.add_argument("--token-file", metavar="FILE", help=f"a file that contains the token (default: ${TOKEN_FILE})")
    tls.add_arguments(parser)


def token_of(arguments: argparse.Namespace) -> str:
    """Return the ACL token. As in Consul, options override the environment, and a file overrides a value.

    Raises:
        UsageError: The token file cannot be read, or the token is invalid.
    """
    if arguments.token:
        hide_arguments([arguments.token])
    path = arguments.token_file or (os.environ.get(TOKEN_FILE) if arguments.token is None else None)
    token = os.environ.get(TOKEN, "") if arguments.token is None else str(arguments.token)
    if path:
        try:
            with open(path, "rb") as file:
                token = user_files.decode(user_files.read_stream(file, path), path, any_bytes=True).strip() or token
        except OSError as error:
            raise UsageError(f"the token file {path} cannot be read: {describe_access_error(path, error)}") from None
    if not (token.isascii() and token.isprintable()):
        raise UsageError(f"invalid token in {path or f'--token or ${TOKEN}'}, expected one line of ASCII characters")
    return token


def client_options(arguments: argparse.Namespace) -> tuple[str, dict[str, Any]]:
    """Return the members' addresses and a client's keyword arguments. Raises UsageError."""
    token = token_of(arguments)
    address, credentials = running_cluster.target(arguments, "consul", ENVIRONMENT)
    context = tls.context(arguments, credentials)
    return address, {"timeout": arguments.timeout, "tls": context, "token": token or credentials.get("token", "")}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    common = argparse.ArgumentParser(add_help=False)
    connection_arguments(common)
    output.add_argument(common)
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)
    actions.add_parser("list", parents=[common], help="print the services and their tags")
    describe = actions.add_parser(
        "describe", parents=[common], help="print a service's instances; status 1 if there is none"
    )
    watch = actions.add_parser(
        "watch", parents=[common], help="print a service's instances, then their changes, until interrupted"
    )
    for sub in (describe, watch):
        sub.add_argument("service", metavar="SERVICE")
        sub.add_argument("--healthy", action="store_true", help="only instances whose checks all pass")
    watch.add_argument("-n", "--count", type=int, metavar="N", default=0, help="exit after this many updates")
    watch.add_argument(
        "--run",
        nargs=argparse.REMAINDER,
        default=[],
        metavar="COMMAND",
        help="run this command for each update, with the instances as JSON on its standard input; must come last",
    )
    register = actions.add_parser("register", parents=[common], help="register an instance and print its id")
    register.add_argument("service", metavar="SERVICE")
    register.add_argument("--port", type=int, default=0)
    register.add_argument("--host", default="", help="the instance's address (default: this host)")
    register.add_argument("--id", default="", help="the instance ID, unique per host (default: SERVICE-PORT)")
    register.add_argument("--tag", action="append", default=[], help="a tag (may be repeated)")
    register.add_argument(
        "--meta", action="append", default=[], metavar="KEY=VALUE", help="a metadata entry (may be repeated)"
    )
    health = register.add_mutually_exclusive_group()
    health.add_argument("--http", default="", metavar="URL", help="add an HTTP health check of this URL")
    health.add_argument("--tcp", default="", metavar="HOST:PORT", help="add a TCP health check of this port")
    health.add_argument(
        "--ttl",
        default="",
        metavar="TIME",
        help="add a TTL check: keep running, send heartbeats, and deregister when interrupted",
    )
    register.add_argument(
        "--interval",
        default="10s",
        metavar="TIME",
        help="interval between the checks of --http and --tcp (default: %(default)s)",
    )
    deregister = actions.add_parser(
        "deregister", parents=[common], help="remove an instance; status 1 if the ID is unknown"
    )
    deregister.add_argument("id", metavar="ID")
    deregister.add_argument("--node", default="", help="the instance's node, if it is not the agent's own")


def run(arguments: argparse.Namespace) -> int:
    """Run the action, and return 0. Raises UsageError or QuorateError."""
    address, options = client_options(arguments)
    if arguments.action == "register" and arguments.ttl:
        asyncio.run(_register_with_ttl(aio.Client(address, **options), arguments))
    else:
        with Client(address, **options) as client:
            _ACTIONS[arguments.action](client, arguments)
    return 0


def _list(client: Client, arguments: argparse.Namespace) -> None:
    services = client.services()
    if arguments.json:
        for name, tags in services.items():
            output.print_json({"service": name, "tags": tags})
    else:
        output.print_table(("SERVICE", "TAGS"), [(name, sorted(tags)) for name, tags in services.items()])


def _describe(client: Client, arguments: argparse.Namespace) -> None:
    found = client.instances(arguments.service, healthy=arguments.healthy)
    if not found:
        kind = "healthy instance" if arguments.healthy else "instance"
        raise QuorateError(f"service {arguments.service} has no {kind}")
    if arguments.json:
        for one in found:
            output.print_json(asdict(one))
    else:
        rows = [
            (one.id, _format_address(one), one.status, ",".join(one.tags), one.node, _check_output(one))
            for one in found
        ]
        output.print_table(("ID", "ADDRESS", "STATUS", "TAGS", "NODE", "OUTPUT"), rows)


def _watch(client: Client, arguments: argparse.Namespace) -> None:
    before: Sequence[ServiceInstance] = ()
    if arguments.run and shutil.which(arguments.run[0]) is None:
        raise UsageError(f"{arguments.run[0]}: there is no such command")
    for number, found in enumerate(client.watch(arguments.service, healthy=arguments.healthy), 1):
        state = {"service": arguments.service, "instances": [asdict(one) for one in found]}
        if arguments.run:
            # Changes that happen while the command runs are reported together, in its next run.
            subprocess.run(arguments.run, input=json.dumps(state).encode(), check=False)
        elif arguments.json:
            output.print_json(state)
        else:
            there = {_key(one) for one in found}
            for one in before:
                if _key(one) not in there:
                    output.print_line(one.id, _format_address(one), "gone")
            for one in found:
                if one not in before:
                    output.print_line(one.id, _format_address(one), one.status)
        sys.stdout.flush()
        before = found
        if number == arguments.count:
            break


def _register(client: Client, arguments: argparse.Namespace) -> None:
    targets = {"HTTP": arguments.http, "TCP": arguments.tcp}
    check = {name: target for name, target in targets.items() if target}
    if check:
        check["Interval"] = f"{duration.seconds('--interval', arguments.interval):g}s"
    _print_id(client.define(arguments.service, **_instance(arguments), check=check), arguments)


async def _register_with_ttl(client: aio.Client, arguments: argparse.Namespace) -> None:
    """Register an instance, and keep it alive until a signal arrives."""
    ended = asyncio.Event()
    async with client:
        ttl = duration.seconds("--ttl", arguments.ttl)
        registration = await client.register(arguments.service, **_instance(arguments), ttl=ttl)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) is not signal.SIG_IGN:
                asyncio.get_running_loop().add_signal_handler(number, ended.set)
        _print_id(registration.id, arguments)
        await ended.wait()


def _deregister(client: Client, arguments: argparse.Namespace) -> None:
    if not client.deregister(arguments.id, node=arguments.node):
        everywhere = (one for name in client.services() for one in client.instances(name, healthy=False))
        nodes = sorted({one.node for one in everywhere if one.id == arguments.id})
        where = f" on {arguments.node or 'this host'}; expected --node with one of: {', '.join(nodes)}" if nodes else ""
        raise QuorateError(f"there is no instance {arguments.id}{where}")
    output.print_result(arguments, None, {"id": arguments.id, "deleted": True})


def _instance(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return the instance's fields from the options. Raises UsageError."""
    meta = {}
    for text in arguments.meta:
        key, equals, value = text.partition("=")
        if not key or not equals:
            raise UsageError(f"--meta {text!r}, expected KEY=VALUE")
        meta[key] = value
    if not 0 <= arguments.port <= 65535:
        raise UsageError(f"--port {arguments.port}, expected 0 to 65535")
    return {"port": arguments.port, "address": arguments.host, "id": arguments.id, "tags": arguments.tag, "meta": meta}


def _key(one: ServiceInstance) -> tuple[str, str, str]:
    return one.node, one.id, one.address


def _check_output(one: ServiceInstance) -> str:
    """Return the first line of the failing check's output."""
    return "" if one.healthy else one.output.partition("\n")[0]


def _format_address(one: ServiceInstance) -> str:
    host = f"[{one.address}]" if ":" in one.address else one.address
    return f"{host}:{one.port}" if one.port else host


def _print_id(id_: str, arguments: argparse.Namespace) -> None:
    output.print_result(arguments, id_, {"id": id_})
    sys.stdout.flush()


_ACTIONS = {
    "list": _list,
    "describe": _describe,
    "watch": _watch,
    "register": _register,
    "deregister": _deregister,
}
