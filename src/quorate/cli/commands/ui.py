"""``quorate ui``: serves the web console, for a running ``quorate up`` or for the servers at the given addresses."""

import argparse
import logging
import os
import socket
import ssl
import sys
from collections.abc import Mapping
from functools import partial
from typing import Final, NamedTuple

from quorate.cli import logs, output, running_cluster, tls
from quorate.cli.commands.registry import TOKEN, TOKEN_FILE, token_of
from quorate.cluster import console_launcher, discovery
from quorate.cluster.inspection.addresses import split_addresses
from quorate.cluster.inspection.consul import ConsulInspector
from quorate.cluster.inspection.kafka import KafkaClient, Login, read_client_properties
from quorate.cluster.inspection.kv import KvInspector
from quorate.cluster.inspection.sentinel import SentinelInspector
from quorate.cluster.inspection.zookeeper import ZooKeeperClient
from quorate.cluster.services import HOST, SERVICES
from quorate.common import user_files
from quorate.common.address import is_host_port, is_loopback, split_host_port
from quorate.common.time_units import SECOND
from quorate.console.server import ConsoleServer
from quorate.console.sources import Playgrounds, Sources
from quorate.demos.page import lessons
from quorate.errors import UsageError
from quorate.runtime import loop
from quorate.runtime.disk.secret_files import describe_access_error
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.tls.context import client_context
from quorate.transactions.config import Config, load

_ENDPOINTS: Final = {
    "kafka": "Kafka's bootstrap servers",
    "zookeeper": "ZooKeeper's connection string",
    "consul": "Consul's HTTP API",
    "sentinel": "the sentinels",
    "kv": "the native ports of the key-value store",
}
_TIMEOUT: Final = 4 * SECOND
_WRITE_TIMEOUT: Final = 20 * SECOND


class _Access(NamedTuple):
    """The way to reach one endpoint. ``secret`` is a password or a token."""

    addresses: str
    tls: ssl.SSLContext | None = None
    mechanism: str = ""
    user: str = ""
    secret: str = ""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    output.add_argument(parser)
    running_cluster.add_argument(parser)
    parser.add_argument(
        "--listen",
        metavar="HOST:PORT",
        help=f"the console's address (default: {HOST}:{console_launcher.USUAL_PORT}, or a free port)",
    )
    parser.add_argument("--listen-fd", type=int, help=argparse.SUPPRESS)
    parser.add_argument(
        "--faults", action="store_true", help="add buttons that kill, pause and partition the members of `quorate up`"
    )
    parser.add_argument(
        "--write",
        action="store_true",
        help="allow changes to records, topics, offsets, keys and znodes; the console then requires a token",
    )
    parser.add_argument("--txn", metavar="FILE.toml", help="show the transactions in doubt of this configuration")
    others = parser.add_argument_group("other servers", "Quorate's or the originals, instead of `quorate up`")
    for name, what in _ENDPOINTS.items():
        others.add_argument(f"--{name}", metavar="HOST:PORT[,…]", help=what)
    others.add_argument(
        "--kafka-config",
        metavar="FILE",
        help="a Java client's properties, for Kafka's TLS and SASL; --cacert and --cert then do not apply to Kafka",
    )
    others.add_argument(
        "--zookeeper-auth-file", metavar="FILE", help="a file with digest:USER:PASSWORD or sasl:USER:PASSWORD"
    )
    others.add_argument(
        "--token-file", metavar="FILE", help=f"a file with Consul's ACL token (default: ${TOKEN_FILE}, or ${TOKEN})"
    )
    others.add_argument("--sentinel-user", metavar="NAME", default="", help="the sentinels' ACL user")
    others.add_argument("--sentinel-password-file", metavar="FILE", help="a file with the sentinels' password")
    parser.set_defaults(token=None)
    tls.add_arguments(parser)
    logs.add_argument(parser)


def run(arguments: argparse.Namespace) -> int:
    """Print the console's URL, and serve until SIGINT or SIGTERM. Raises UsageError."""
    transactions = load(arguments.txn) if arguments.txn else None
    endpoints, data_dir = _endpoints_from_flags(arguments), ""
    has_upstream = False
    if endpoints and (arguments.data_dir or arguments.faults):
        raise UsageError("--data-dir and --faults are for `quorate up`, and cannot be combined with addresses")
    if not endpoints:
        try:
            cluster = discovery.find(arguments.data_dir)
            endpoints, data_dir, has_upstream = _discovered(cluster), cluster.data_dir, cluster.has_upstream
        except discovery.NotRunningError as error:
            if transactions is None or arguments.data_dir or arguments.faults:
                raise UsageError(f"{error}; for other servers, use --{', --'.join(_ENDPOINTS)}") from None
    if arguments.listen is not None and not is_host_port(arguments.listen):
        raise UsageError(f"--listen {arguments.listen!r} is not an address, expected HOST:PORT")
    host, port = split_host_port(arguments.listen) if arguments.listen else (HOST, None)
    on_demand = arguments.listen_fd is not None
    listener = socket.socket(fileno=arguments.listen_fd) if on_demand else console_launcher.listen(host, port)
    token = os.environ.get(console_launcher.TOKEN, "")
    # A privileged console needs a token. Other users could otherwise use its credentials or its network access.
    privileged = transactions is not None or any(access.secret or access.tls for access in endpoints.values())
    privileged = privileged or arguments.faults or has_upstream
    # Only the console that `quorate up` starts on loopback may write without a token.
    if not token and (privileged or not is_loopback(host) or (arguments.write and not on_demand)):
        token = console_launcher.new_token()
    logs.configure(arguments.log_level, None)

    def connect(env: AsyncioEnvironment) -> Sources:
        create = partial(_sources, env, endpoints, transactions, data_dir, arguments.faults)
        sources = create(_TIMEOUT / SECOND)
        sources.lessons, sources.playgrounds = lessons, _playgrounds
        sources.writers = create(_WRITE_TIMEOUT / SECOND) if arguments.write else None
        return sources

    def main(env: AsyncioEnvironment) -> loop.Stopper:
        server = ConsoleServer(env, listener, host, token, partial(connect, env), on_demand)
        if not on_demand:
            url = console_launcher.url_of(listener, token)
            output.print_result(arguments, f"console {url}", {"console": url})
            sys.stdout.flush()
        return server.stop

    return loop.run(main)


def _discovered(cluster: discovery.RunningCluster) -> dict[str, _Access]:
    """Return the endpoints of ``quorate up``, with its own credentials and no others."""
    endpoints = {}
    for name, addresses in cluster.endpoints.items():
        service = next(service.name for service in SERVICES.values() if name in service.endpoints)
        found = cluster.credentials.get(service, {})
        files = [found.get(key, "") for key in ("ca", "certificate", "key")]
        endpoints[name] = _Access(
            ",".join(addresses),
            client_context(*files) if files[0] else None,
            "sasl" if name == "zookeeper" else found.get("mechanism", ""),
            found.get("user", ""),
            found.get("password") or found.get("token", ""),
        )
    return endpoints


def _endpoints_from_flags(arguments: argparse.Namespace) -> dict[str, _Access]:
    """Return the endpoints that the options name. Raises UsageError."""
    named = {name: addresses for name in _ENDPOINTS if (addresses := getattr(arguments, name))}
    for name, option in (
        ("kafka", "kafka_config"),
        ("zookeeper", "zookeeper_auth_file"),
        ("consul", "token_file"),
        ("sentinel", "sentinel_password_file"),
        ("sentinel_password_file", "sentinel_user"),
    ):
        if getattr(arguments, option) and not getattr(arguments, name):
            raise UsageError(f"--{option} requires --{name}".replace("_", "-"))
    context = tls.context(arguments) if named else None
    found = {name: _Access(addresses, context) for name, addresses in named.items()}
    if arguments.kafka_config:
        properties = read_client_properties(arguments.kafka_config)
        found["kafka"] = _Access(arguments.kafka, properties.tls, *properties.login or ())
    if arguments.zookeeper_auth_file:
        login = _secret(arguments.zookeeper_auth_file).split(":", 2)
        if len(login) != 3 or login[0] not in ("digest", "sasl"):
            raise UsageError(f"{arguments.zookeeper_auth_file}: expected digest:USER:PASSWORD or sasl:USER:PASSWORD")
        found["zookeeper"] = _Access(arguments.zookeeper, context, *login)
    if arguments.consul:
        found["consul"] = found["consul"]._replace(secret=token_of(arguments))
    if arguments.sentinel_password_file:
        password = _secret(arguments.sentinel_password_file)
        found["sentinel"] = found["sentinel"]._replace(user=arguments.sentinel_user, secret=password)
    return found


def _secret(path: str) -> str:
    try:
        with open(path, "rb") as file:
            return user_files.decode(user_files.read_stream(file, path), path).rstrip("\r\n")
    except OSError as error:
        raise UsageError(f"{path} cannot be read: {describe_access_error(path, error)}") from None


def _playgrounds() -> Playgrounds:
    from quorate.demos.playground import session  # Most consoles never need the protocol cores.

    logging.getLogger("quorate.servers").setLevel(logging.ERROR)  # They would warn of each fault that a reader causes.
    return session


def _sources(
    env: AsyncioEnvironment,
    endpoints: Mapping[str, _Access],
    transactions: Config | None,
    data_dir: str,
    faults: bool,
    timeout: float,
) -> Sources:
    """Create the clients, which connect on first use. Raises UsageError for an invalid address."""
    members = {
        name: [split_host_port(address) for address in split_addresses(access.addresses.partition("/")[0])]
        for name, access in endpoints.items()
        # Skip secured services. The probes do not log in, so they would report those members as unreachable.
        if name in SERVICES and not access.secret and access.tls is None
        # Skip the addresses from ``--consul``. They may belong to a client agent or to the original Consul, and neither
        # serves the status that the probes read.
        if name != "consul" or data_dir
    }
    sources = Sources(env, members, transactions=transactions, data_dir=data_dir, faults=faults)
    if one := endpoints.get("kafka"):
        login = Login(one.mechanism, one.user, one.secret) if one.secret else None
        sources.kafka = KafkaClient(one.addresses, tls=one.tls, login=login, timeout=timeout)
    if one := endpoints.get("zookeeper"):
        credentials = [(one.mechanism, f"{one.user}:{one.secret}".encode())] if one.secret else []
        sources.zookeeper = ZooKeeperClient(one.addresses, tls=one.tls, credentials=credentials, timeout=timeout)
    if one := endpoints.get("consul"):
        sources.consul = ConsulInspector(one.addresses, tls=one.tls, token=one.secret, timeout=timeout)
        sources.catalog = sources.consul
        # Quorate's agents serve Eureka's API on the same port, and Consul's do not.
        sources.eureka = sources.consul if "eureka" in endpoints else None
    if one := endpoints.get("sentinel"):
        sources.sentinel = SentinelInspector(
            one.addresses, tls=one.tls, user=one.user, password=one.secret, timeout=timeout
        )
    if one := endpoints.get("kv"):
        sources.kv = KvInspector(one.addresses, tls=one.tls, timeout=timeout)
    return sources
