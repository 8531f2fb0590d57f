"""The command ``cub`` of Confluent's images, which waits for a service."""

import argparse
import asyncio
from collections.abc import Sequence
from http.client import HTTPConnection, HTTPException

from quorate.cli.commands.tool.common import Parser, connect, wait_for, with_ports
from quorate.cli.connection import number
from quorate.cluster.inspection.errors import UnreachableError
from quorate.cluster.inspection.zookeeper import ZooKeeperClient
from quorate.errors import UsageError


def main(words: Sequence[str]) -> int:
    parser = Parser("cub")
    actions = parser.add_subparsers(required=True)
    kafka = actions.add_parser("kafka-ready", help="wait for a number of brokers")
    kafka.add_argument("expected_brokers", type=number(1))
    kafka.add_argument("-b", "--bootstrap_broker_list", dest="bootstrap_server", metavar="HOST:PORT[,…]")
    kafka.add_argument("-z", "--zookeeper_connect", dest="zookeeper", metavar="HOST:PORT[,…]")
    kafka.add_argument("-c", "--config", dest="command_config", metavar="FILE", help="the TLS and SASL settings")
    zookeeper = actions.add_parser("zk-ready", help="wait for a session with ZooKeeper")
    zookeeper.add_argument("connect_string")
    registry = actions.add_parser("sr-ready", help="wait for a Schema Registry")
    registry.add_argument("host")
    registry.add_argument("port", type=number(1, 65535))
    for each, work in ((kafka, _kafka_ready), (zookeeper, _zookeeper_ready), (registry, _registry_ready)):
        each.add_argument("timeout", type=number(1, 1 << 20), help="in seconds")
        each.set_defaults(work=work)
    arguments = parser.parse_args(words)
    asyncio.run(arguments.work(arguments))
    return 0


async def _kafka_ready(arguments: argparse.Namespace) -> None:
    if not (arguments.bootstrap_server or arguments.zookeeper):
        raise UsageError("kafka-ready requires -b or -z")
    async with connect(arguments, brokers=arguments.expected_brokers, seconds=arguments.timeout):
        pass


async def _zookeeper_ready(arguments: argparse.Namespace) -> None:
    async def attempt() -> None:
        async with ZooKeeperClient(with_ports(arguments.connect_string.partition("/")[0])) as client:
            await client.stat("/")

    await wait_for(attempt, arguments.timeout)


async def _registry_ready(arguments: argparse.Namespace) -> None:
    def attempt() -> None:
        connection = HTTPConnection(arguments.host, arguments.port, timeout=arguments.timeout)
        try:
            connection.request("GET", "/config")
            response = connection.getresponse()
            if response.status != 200 or b"compatibilityLevel" not in response.read(1 << 16):
                raise HTTPException(f"unexpected response to GET /config, with status {response.status}")
        except (OSError, HTTPException) as error:
            raise UnreachableError(f"{arguments.host}:{arguments.port}: {error}") from None
        finally:
            connection.close()

    await wait_for(lambda: asyncio.to_thread(attempt), arguments.timeout)
