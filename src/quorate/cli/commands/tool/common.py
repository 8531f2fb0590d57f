"""The options, the output and the Kafka connection that the tools share."""

import argparse
import asyncio
import json
import re
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final, NoReturn

from quorate.cluster.inspection.errors import InspectionError, NotFoundError, UnreachableError
from quorate.cluster.inspection.kafka import ClientProperties, KafkaClient, read_client_properties, topics
from quorate.common import properties
from quorate.common.address import split_host_port
from quorate.common.text_table import printable
from quorate.common.time_units import MILLISECOND, MINUTE
from quorate.errors import UsageError
from quorate.servers.kafka.protocol import Api, Message

TIMEOUT: Final = 1 * MINUTE
"""Kafka's ``default.api.timeout.ms``."""


class _StoreOnce(argparse.Action):
    """Stores an option's value. As in Kafka's tools, it is an error to give the option twice."""

    _seen = False

    def __call__(
        self, parser: argparse.ArgumentParser, namespace: argparse.Namespace, values: object, option: str | None = None
    ) -> None:
        if self._seen:
            raise argparse.ArgumentError(self, "expected only once")
        self._seen = True
        setattr(namespace, self.dest, values)


class Parser(argparse.ArgumentParser):
    """A parser that raises UsageError for invalid arguments, and for unsupported options of the original tool."""

    def __init__(self, prog: str, **options: Any) -> None:
        super().__init__(prog, **options)
        self.register("action", None, _StoreOnce)

    def error(self, message: str) -> NoReturn:
        raise UsageError(f"{message}; --help lists what Quorate's version of this tool supports")

    def add_connection(self, *config_options: str, zookeeper: bool = False) -> None:
        """Add the options that ``connect`` reads."""
        servers = self.add_mutually_exclusive_group(required=True)
        servers.add_argument("--bootstrap-server", "--broker-list", "-b", metavar="HOST:PORT[,…]")
        if zookeeper:
            servers.add_argument("--zookeeper", metavar="HOST:PORT[,…]", help="use the brokers registered there")
        self.add_argument("--command-config", *config_options, metavar="FILE", help="the TLS and SASL settings")
        self.set_defaults(zookeeper=None)

    def add_actions(self, *names: str) -> None:
        """Add options of which exactly one is required. The name of the chosen one is stored as ``action``."""
        actions = self.add_mutually_exclusive_group(required=True)
        for name in names:
            actions.add_argument(f"--{name}", dest="action", action="store_const", const=name)


def only_with(arguments: argparse.Namespace, actions: Sequence[str], *options: str) -> None:
    """Raise UsageError if one of ``options`` is set, but the chosen action is not in ``actions``."""
    for option in options:
        value = getattr(arguments, option.replace("-", "_"))
        if arguments.action not in actions and value is not None and value is not False:
            raise UsageError(f"--{option} cannot be used with --{arguments.action}")


def write(*lines: str, error: bool = False) -> None:
    """Print lines to standard output or standard error. Control characters other than tabs are escaped."""
    (sys.stderr if error else sys.stdout).writelines(printable(line, keep="\t") + "\n" for line in lines)


def client_settings(path: str | None) -> dict[str, str]:
    """Return the settings in a client's properties file, if there is one."""
    return {each.key: each.value for each in properties.parse(properties.read(path), path)} if path else {}


async def wait_for[Value](attempt: Callable[[], Awaitable[Value]], seconds: float) -> Value:
    """Call ``attempt`` until its server is reachable. Raises UnreachableError when the time is up."""
    reason = "no response"
    try:
        async with asyncio.timeout(seconds):
            while True:
                try:
                    return await attempt()
                except UnreachableError as error:
                    reason = str(error)
                await asyncio.sleep(0.25)
    except TimeoutError:
        raise UnreachableError(f"timed out after {seconds:g} s: {reason}") from None


def with_ports(connect_string: str) -> str:
    """Return a ZooKeeper connection string in which each host has a port."""
    hosts, slash, chroot = connect_string.partition("/")
    return ",".join(each if re.search(r":\d+$", each) else f"{each}:2181" for each in hosts.split(",")) + slash + chroot


async def _registered_brokers(connect_string: str, protocol: str) -> str:
    """Return the addresses that ZooKeeper-mode brokers have registered for a security protocol."""
    from quorate.cluster.inspection.zookeeper import ZooKeeperClient

    async with ZooKeeperClient(with_ports(connect_string)) as client:
        try:
            znodes = [await client.get(f"/brokers/ids/{id}") for id in await client.children("/brokers/ids")]
        except NotFoundError:
            znodes = []
    addresses = []
    for znode in znodes:
        try:
            broker = json.loads(znode.data)
            for name, _, address in (endpoint.partition("://") for endpoint in broker["endpoints"]):
                if broker["listener_security_protocol_map"][name] == protocol:
                    split_host_port(address)
                    addresses.append(address)
        except ValueError, LookupError, TypeError, AttributeError, RecursionError:
            raise InspectionError(f"{znode.path} is not the registration of a broker") from None
    if not addresses:
        raise UnreachableError(f"no broker with a {protocol} listener is registered in ZooKeeper at {connect_string}")
    return ",".join(addresses)


@asynccontextmanager
async def connect(
    arguments: argparse.Namespace, *, brokers: int = 1, seconds: float | None = None
) -> AsyncIterator[KafkaClient]:
    """Yield a client. Like Java's client, it first waits for the cluster. Init containers rely on this wait.

    Args:
        arguments: The options of ``Parser.add_connection``.
        brokers: The number of live brokers to wait for. With 0, there is no waiting.
        seconds: How long to wait. The default is ``default.api.timeout.ms``.
    """
    path = arguments.command_config
    file, settings = read_client_properties(path) if path else ClientProperties(), client_settings(path)
    if seconds is None:
        limit = settings.get("default.api.timeout.ms", str(TIMEOUT // MILLISECOND)).strip()
        if not re.fullmatch("[1-9][0-9]{0,9}", limit):
            raise UsageError(f"{path}: default.api.timeout.ms is {limit!r}, expected a positive number")
        seconds = int(limit) / 1000

    async def attempt() -> KafkaClient:
        servers = arguments.bootstrap_server or await _registered_brokers(
            arguments.zookeeper or "", settings.get("security.protocol", "PLAINTEXT").upper()
        )
        # Java's clients accept a listener's name before an address, and an empty host.
        addresses = (re.sub("^:", "localhost:", each.strip().rpartition("://")[2]) for each in servers.split(","))
        client = KafkaClient(",".join(addresses), tls=file.tls, login=file.login, timeout=seconds)
        try:
            if (count := len((await client.cluster()).brokers)) < brokers:
                raise UnreachableError(f"expected {brokers} brokers, but found only {count}")
        except BaseException:
            client.close()
            raise
        return client

    async with await (wait_for(attempt, seconds) if brokers else attempt()) as client:
        yield client


def run(arguments: argparse.Namespace, work: Callable[[KafkaClient], Awaitable[None]], brokers: int = 1) -> int:
    """Call ``work`` with the client of ``connect``, and return the exit status 0."""

    async def connected() -> None:
        async with connect(arguments, brokers=brokers) as client:
            await work(client)

    asyncio.run(connected())
    return 0


async def describe_configs(client: KafkaClient, kind: int, name: str) -> list[Message]:
    """Return all settings of a topic or a broker with their sources and synonyms, by name."""
    send = partial(request_about, client, kind, name)
    return await client.retry(lambda: topics.describe_configs(send, kind, name, name or "the cluster"))


async def request_about(client: KafkaClient, kind: int, name: str, api: Api, message: Message) -> Message:
    """Send a request about the settings of a resource.

    A request about a broker goes to that broker, because no other node knows its settings.
    """
    if kind != topics.BROKER or not name:
        return await client.request_any(api, message)
    for broker in (await client.cluster()).brokers:
        if str(broker.id) == name:
            return await client.request(broker.address, api, message)
    raise NotFoundError(f"broker {name} is not running")
