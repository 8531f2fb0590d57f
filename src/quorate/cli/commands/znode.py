"""``quorate znode``: lists, reads, writes and watches the znodes of a ZooKeeper ensemble."""

import argparse
import asyncio
import os
import sys
from contextlib import aclosing, suppress
from dataclasses import asdict
from typing import Any, Final

from quorate.cli import connection, output
from quorate.clients.zookeeper.session import MAX_BUFFER
from quorate.cluster.inspection.errors import AccessDeniedError, AlreadyExistsError, NotFoundError
from quorate.cluster.inspection.zookeeper import Znode, ZooKeeperClient
from quorate.errors import UsageError

_VERSION_MAX: Final = (1 << 31) - 1
_VALUE_HELP: Final = "the data, or - to read it from standard input"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    common = connection.zookeeper_options()
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)

    def action(name: str, purpose: str) -> argparse.ArgumentParser:
        sub = actions.add_parser(name, parents=[common], help=purpose, description=purpose)
        sub.add_argument("path", metavar="PATH")
        return sub

    listing = actions.add_parser("list", parents=[common], help="print the paths of a znode's children")
    listing.add_argument("path", metavar="PATH", nargs="?", default="/", help="default: /")
    listing.add_argument("-R", "--recursive", action="store_true", help="print all descendants")
    action("get", "print a znode's data")
    action("describe", "print a znode's versions, times, owner and ACL")
    create = action("create", "create a persistent znode, and print its path")
    create.add_argument("value", metavar="VALUE", nargs="?", default="", help=_VALUE_HELP)
    create.add_argument("-p", "--parents", action="store_true", help="create missing parents too")
    create.add_argument("-s", "--sequential", action="store_true", help="append a sequence number to the path")
    change = action("set", "replace a znode's data, and print its new version")
    change.add_argument("value", metavar="VALUE", help=_VALUE_HELP)
    change.add_argument("--create", action="store_true", help="create the znode and its parents if they are missing")
    delete = action("delete", "delete a znode")
    delete.add_argument("-R", "--recursive", action="store_true", help="delete its descendants too")
    watch = action("watch", "print a znode, and then its changes, until Ctrl-C")
    watch.epilog = (
        "ZooKeeper's events carry no data, so the command reads a znode after each event, and several quick changes"
        " may appear as one. After a lost connection or session, it reads all znodes again and prints the differences."
    )
    watch.add_argument("-R", "--recursive", action="store_true", help="watch its descendants too")
    watch.add_argument("-n", "--count", type=connection.number(1), metavar="N", help="exit after this many events")
    for sub in (change, delete):
        sub.add_argument(
            "--version",
            type=connection.number(0, _VERSION_MAX),
            default=-1,
            metavar="N",
            help="only if the znode has this version",
        )


def run(arguments: argparse.Namespace) -> int:
    """Run the action, and return 0. Raises UsageError or InspectionError."""

    async def work() -> None:
        async with connection.zookeeper_client(arguments) as client:
            await _ACTIONS[arguments.action](client, arguments)

    asyncio.run(work())
    return 0


def _value(arguments: argparse.Namespace) -> bytes:
    return connection.read_input("-", MAX_BUFFER) if arguments.value == "-" else os.fsencode(arguments.value)


async def _list(client: ZooKeeperClient, arguments: argparse.Namespace) -> None:
    if arguments.recursive:
        paths = await client.descendants(arguments.path, limit=None)
    else:
        paths = [f"{arguments.path.rstrip('/')}/{name}" for name in await client.children(arguments.path)]
    for path in paths:
        output.print_result(arguments, path, {"path": path})


def _znode_fields(znode: Znode) -> dict[str, Any]:
    return {"path": znode.path, **output.bytes_fields("value", znode.data), **znode.stat._asdict()}


async def _get(client: ZooKeeperClient, arguments: argparse.Namespace) -> None:
    znode = await client.get(arguments.path)
    if arguments.json:
        output.print_json(_znode_fields(znode))
    else:
        output.print_value(znode.data)


async def _describe(client: ZooKeeperClient, arguments: argparse.Namespace) -> None:
    stat = await client.stat(arguments.path)
    if stat is None:
        raise NotFoundError(f"cannot read znode {arguments.path}: it does not exist")
    acl = None
    with suppress(AccessDeniedError):
        acl = await client.acl(arguments.path)
    if arguments.json:
        entries = None if acl is None else [asdict(entry) for entry in acl]
        output.print_json({"path": arguments.path, **stat._asdict(), "acl": entries})
        return
    shown = stat._asdict()
    shown |= {name: output.format_time(shown[name]) for name in ("ctime", "mtime")}
    shown |= {name: f"{shown[name] % (1 << 64):#x}" for name in ("czxid", "mzxid", "pzxid", "ephemeral_owner")}
    shown["acl"] = acl and [f"{entry.scheme}:{entry.id}:{entry.permissions}" for entry in acl]
    output.print_table(("FIELD", "VALUE"), shown.items())


async def _create(client: ZooKeeperClient, arguments: argparse.Namespace) -> None:
    data = _value(arguments)
    path = await client.create(arguments.path, data, parents=arguments.parents, sequential=arguments.sequential)
    output.print_result(arguments, path, {"path": path})


async def _set(client: ZooKeeperClient, arguments: argparse.Namespace) -> None:
    if arguments.create and arguments.version >= 0:
        raise UsageError("--create and --version are mutually exclusive: expected one of them")
    path, data = arguments.path, _value(arguments)
    version = None
    if arguments.create and await client.stat(path) is None:
        with suppress(AlreadyExistsError):
            await client.create(path, data, parents=True)
            version = 0
    if version is None:
        version = (await client.set(path, data, version=arguments.version)).version
    output.print_result(arguments, version, {"path": path, "version": version})


async def _delete(client: ZooKeeperClient, arguments: argparse.Namespace) -> None:
    await client.delete(arguments.path, version=arguments.version, recursive=arguments.recursive)
    output.print_result(arguments, None, {"path": arguments.path, "deleted": True})


async def _watch(client: ZooKeeperClient, arguments: argparse.Namespace) -> None:
    count = 0
    async with aclosing(client.watch(arguments.path, recursive=arguments.recursive)) as changes:
        async for change in changes:
            znode = change.znode
            if arguments.json:
                fields = None if znode is None else _znode_fields(znode)
                output.print_json({"event": change.event, "path": change.path, "znode": fields})
            elif znode is None:
                output.print_line(change.event, change.path)
            else:
                output.print_line(change.event, change.path, f"version {znode.stat.version}", znode.data)
            sys.stdout.flush()
            count += 1
            if count == arguments.count:
                return


_ACTIONS = {
    "list": _list,
    "get": _get,
    "describe": _describe,
    "create": _create,
    "set": _set,
    "delete": _delete,
    "watch": _watch,
}
