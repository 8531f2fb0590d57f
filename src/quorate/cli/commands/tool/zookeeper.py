"""``zkServer.sh status``, ``zkServer-initialize.sh``, and basic commands of ``zkCli.sh`` and ``zookeeper-shell``."""

import argparse
import asyncio
import os
import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from quorate.cli import connection, output
from quorate.cli.commands.tool.common import TIMEOUT, Parser, with_ports, write
from quorate.cluster.inspection.errors import AlreadyExistsError, NotEmptyError, NotFoundError, UnreachableError
from quorate.cluster.inspection.zookeeper import ZooKeeperClient
from quorate.common.address import join_host_port
from quorate.common.time_units import SECOND
from quorate.errors import QuorateError, UsageError

_COMMANDS: Final = "ls PATH, get PATH, create PATH [DATA], set PATH DATA, delete PATH, deleteall PATH, quit"
_WORD: Final = re.compile(r""""([^"]*)"|'([^']*)'|(\S+)""")
"""A word of a command. Quotes inside a word are data, as in JSON, and so are backslashes."""


def server(words: Sequence[str]) -> int:
    from quorate.servers.zookeeper.config import environment

    parser = Parser("zkServer.sh", description="In the images, start-foreground [ZOO.CFG] starts the server.")
    parser.add_argument("action", choices=["status"])
    parser.add_argument("file", metavar="ZOO.CFG", nargs="?")
    config = environment.load(parser.parse_args(words).file or None)
    if config.client_address is None:
        raise UsageError("the server has only a TLS port: use `quorate status --cacert FILE HOST:PORT`")
    host, port = config.client_address
    host = "localhost" if host in ("", "0.0.0.0", "::") else host
    write(f"Client port found: {port}. Client address: {host}. Client SSL: false.")

    async def query() -> str:
        async with ZooKeeperClient(join_host_port(host, port)) as client:
            with suppress(UnreachableError):
                return await client.mode(host, port, TIMEOUT / SECOND)
        return ""

    mode = asyncio.run(query())
    write(f"Mode: {mode}" if mode else "Error contacting service. It is probably not running.")
    return 0 if mode else 1


def initialize(words: Sequence[str]) -> int:
    from quorate.node.maintenance import zookeeper_directory

    parser = Parser("zkServer-initialize.sh", description="It never deletes existing data.")
    parser.add_argument("--configfile", metavar="ZOO.CFG", help="default: the variables of ZooKeeper's images")
    parser.add_argument("--myid", type=int, metavar="ID", help="write the file myid")
    parser.add_argument("--force", action="store_true", help="set existing data aside")
    arguments = parser.parse_args(words)
    write(zookeeper_directory.initialize(arguments.configfile, arguments.myid, arguments.force))
    return 0


def cli(words: Sequence[str]) -> int:
    parser = Parser("zkCli.sh")
    parser.add_argument("-server", default="localhost:2181", metavar="HOST:PORT[,…]")
    return _run(parser, words)


def shell(words: Sequence[str]) -> int:
    parser = Parser("zookeeper-shell")
    parser.add_argument("server", metavar="HOST:PORT[,…]")
    return _run(parser, words)


def _run(parser: Parser, words: Sequence[str]) -> int:
    parser.add_argument("command", nargs=argparse.REMAINDER, help=f"{_COMMANDS}; default: those on standard input")
    arguments = parser.parse_args(words)

    async def work() -> int:
        write(f"Connecting to {arguments.server}")
        async with ZooKeeperClient(with_ports(arguments.server)) as client:
            if arguments.command:
                return await _status(client, arguments.command)
            status = 0
            async for lines in connection.input_lines():
                for line in filter(None, (os.fsdecode(each).strip() for each in lines)):
                    if line == "quit":
                        return status
                    status = await _status(client, ["".join(groups) for groups in _WORD.findall(line)])
                    sys.stdout.flush()
            return status

    return asyncio.run(work())


async def _status(client: ZooKeeperClient, words: Sequence[str]) -> int:
    """Run one command, print its result or its error, and return its exit status."""
    try:
        await _execute(client, words)
    except NotFoundError:
        write(f"Node does not exist: {words[1]}", error=True)
    except AlreadyExistsError:
        write(f"Node already exists: {words[1]}", error=True)
    except NotEmptyError:
        write(f"Node not empty: {words[1]}", error=True)
    except QuorateError as error:
        write(str(error), error=True)
    else:
        return 0
    return 1


async def _execute(client: ZooKeeperClient, words: Sequence[str]) -> None:
    match [] if any(word.startswith("-") for word in words) else words:
        case ["ls", path]:
            write(f"[{', '.join(await client.children(path))}]")
        case ["get", path]:
            znode = await client.get(path)
            output.print_value(b"null" if znode.is_null else znode.data, b"\n")
        case ["create", path, *data] if len(data) < 2:
            write(f"Created {await client.create(path, os.fsencode(data[0]) if data else None)}", error=True)
        case ["set", path, text]:
            await client.set(path, os.fsencode(text))
        case ["delete" | "deleteall" as name, path]:
            await client.delete(path, recursive=name == "deleteall")
        case ["quit"]:
            pass
        case _:
            raise UsageError(f"Quorate's version of this tool supports only these commands: {_COMMANDS}")
