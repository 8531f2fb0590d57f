"""The connection options and the input of ``quorate topic``, ``quorate group`` and ``quorate znode``."""

import argparse
import os
import sys
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from datetime import datetime
from typing import TYPE_CHECKING, Final

from quorate.cli import output, running_cluster, tls
from quorate.common import properties
from quorate.common.time_units import DAY, SECOND
from quorate.errors import UsageError

if TYPE_CHECKING:
    import ssl

    from quorate.cluster.inspection.kafka import KafkaClient
    from quorate.cluster.inspection.zookeeper import ZooKeeperClient

_KAFKA: Final = "QUORATE_KAFKA"
_ZOOKEEPER: Final = "QUORATE_ZOOKEEPER"
_PASSWORD: Final = "QUORATE_PASSWORD"
_READ_BYTES: Final = 1 << 20
RECORD_MAX_BYTES: Final = 100 << 20
"""The default of ``socket.request.max.bytes``, beyond which a broker closes the connection."""


def number(minimum: int, maximum: int = (1 << 63) - 1) -> Callable[[str], int]:
    """Return an argument type for whole numbers in a range."""

    def parse(text: str) -> int:
        if not (text.isascii() and text.isdigit() and len(text) < 20 and minimum <= int(text) <= maximum):
            raise argparse.ArgumentTypeError(f"invalid value {text!r}, expected a number from {minimum} to {maximum}")
        return int(text)

    return parse


def pair(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not name or not equals:
        raise argparse.ArgumentTypeError(f"invalid value {text!r}, expected NAME=VALUE")
    return name, value


def timestamp(text: str) -> int:
    """Parse a date, a Unix time in milliseconds, or a duration before now. Return the Unix time in milliseconds."""
    from quorate.cli import duration

    if text.isascii() and text.isdigit():
        return number(0)(text)
    with suppress(UsageError):
        if seconds := duration.seconds("", text):
            return round((time.time() - seconds) * 1000)
    with suppress(ValueError, OverflowError):
        return round(datetime.fromisoformat(text).timestamp() * 1000)
    raise argparse.ArgumentTypeError(
        f"invalid value {text!r}, expected for example 10m, 2026-05-01T12:00:00Z or Unix time in milliseconds"
    )


def read_input(path: str, max_bytes: int) -> bytes:
    """Return the content of a file, or of standard input for "-". Raises UsageError."""
    name = "standard input" if path == "-" else path
    try:
        with open(sys.stdin.fileno() if path == "-" else path, "rb", closefd=path != "-") as file:
            data = file.read(max_bytes + 1)
    except OSError as error:
        raise UsageError(f"{name}: {(error.strerror or str(error)).lower()}") from None
    if len(data) > max_bytes:
        raise UsageError(f"{name} is too large, expected at most {max_bytes} bytes")
    return data


async def input_lines() -> AsyncIterator[list[bytes]]:
    """Yield the lines of standard input in lists, as soon as they arrive, so that a slow pipe is not delayed."""
    import asyncio

    rest = b""
    while data := await asyncio.to_thread(os.read, sys.stdin.fileno(), _READ_BYTES):
        *lines, rest = (rest + data).split(b"\n")
        if lines:
            yield lines
        if len(rest) > RECORD_MAX_BYTES:
            raise UsageError(f"standard input has a line of more than {RECORD_MAX_BYTES} bytes")
    if rest:
        yield [rest]


def _common_options(variable: str, *aliases: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(add_help=False)
    output.add_argument(parser)
    group = parser.add_argument_group("connection")
    group.add_argument(
        "--address",
        *aliases,
        metavar="HOST:PORT[,…]",
        help=f"the servers, Quorate's or Apache's (default: ${variable}, or the running cluster)",
    )
    running_cluster.add_argument(group)
    group.add_argument(
        "--timeout", type=float, default=30.0, metavar="SECONDS", help="how long to retry each step (default: 30)"
    )
    group.add_argument(
        "--tls", action="store_true", help="use TLS, and trust the system's CAs unless --cacert is given"
    )
    group.add_argument("--user", metavar="NAME", help=f"log in as this user, with the password in ${_PASSWORD}")
    group.add_argument("--password-file", metavar="FILE", help="read the password from this file instead")
    tls.add_arguments(parser)
    return parser


def kafka_options() -> argparse.ArgumentParser:
    """Return a parent parser with the options of ``kafka_client``."""
    parser = _common_options(_KAFKA, "--bootstrap-server")
    parser.add_argument(
        "--mechanism",
        type=str.upper,
        choices=("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"),
        help="the SASL mechanism of --user (default: PLAIN)",
    )
    parser.add_argument(
        "--command-config", metavar="FILE", help="a Java client's properties file with TLS and SASL settings"
    )
    return parser


def zookeeper_options() -> argparse.ArgumentParser:
    """Return a parent parser with the options of ``zookeeper_client``."""
    parser = _common_options(_ZOOKEEPER)
    parser.add_argument(
        "--mechanism",
        type=str.lower,
        choices=("digest", "sasl"),
        help="how --user logs in: the digest scheme, or SASL DIGEST-MD5 (default: digest)",
    )
    return parser


def timeout(arguments: argparse.Namespace) -> float:
    """Return the seconds of ``--timeout``. Raises UsageError."""
    if not 0 < arguments.timeout <= DAY // SECOND:
        raise UsageError(f"--timeout: expected more than 0 and at most {DAY // SECOND}, found {arguments.timeout:g}")
    return float(arguments.timeout)


def _tls(arguments: argparse.Namespace, credentials: Mapping[str, str]) -> ssl.SSLContext | None:
    if arguments.tls and not arguments.cacert and "ca" not in credentials:
        from quorate.runtime.tls.context import client_context

        return client_context("", arguments.cert, arguments.cert_key)
    return tls.context(arguments, credentials)


def _password(arguments: argparse.Namespace) -> str | None:
    """Return the password of ``--user``, or None without that option.

    The password is never a command-line argument, because other users can see those.
    """
    if not arguments.user:
        if arguments.password_file or arguments.mechanism:
            raise UsageError("--password-file and --mechanism require --user")
        return None
    if arguments.password_file:
        return properties.read(arguments.password_file).rstrip("\r\n")
    if _PASSWORD not in os.environ:
        raise UsageError(f"--user requires a password, in ${_PASSWORD} or --password-file")
    return os.environ[_PASSWORD]


@asynccontextmanager
async def kafka_client(arguments: argparse.Namespace) -> AsyncGenerator[KafkaClient]:
    """Yield a client. Options override ``--command-config``, which overrides the running cluster's credentials."""
    from quorate.cluster.inspection.kafka import ClientProperties, KafkaClient, Login, read_client_properties
    from quorate.cluster.inspection.majority import is_unconfirmed, noting_results

    file = read_client_properties(arguments.command_config) if arguments.command_config else ClientProperties()
    password = _password(arguments)
    if file.bootstrap and not (arguments.address or arguments.data_dir):
        target = running_cluster.Target(file.bootstrap, {})
    else:
        target = running_cluster.target(arguments, "kafka", _KAFKA)
    found = target.credentials
    login = file.login
    if password is not None:
        login = Login(arguments.mechanism or "PLAIN", arguments.user, password)
    elif login is None and "user" in found:
        login = Login(found["mechanism"], found["user"], found["password"])
    context = _tls(arguments, found) if file.tls is None or arguments.cacert or arguments.cert else file.tls
    with noting_results():
        try:
            async with KafkaClient(target.address, tls=context, login=login, timeout=timeout(arguments)) as client:
                yield client
        finally:
            if is_unconfirmed():
                sys.stderr.write(
                    "quorate: warning: no majority of the brokers confirms this result, so it may be out of date\n"
                )


def zookeeper_client(arguments: argparse.Namespace) -> ZooKeeperClient:
    """Return a client. Options override the running cluster's credentials."""
    from quorate.cluster.inspection.zookeeper import ZooKeeperClient

    password = _password(arguments)
    address, found = running_cluster.target(arguments, "zookeeper", _ZOOKEEPER)
    logins = []
    if password is not None:
        logins = [(arguments.mechanism or "digest", os.fsencode(f"{arguments.user}:{password}"))]
    elif "user" in found:
        logins = [("sasl", f"{found['user']}:{found['password']}".encode())]
    return ZooKeeperClient(address, tls=_tls(arguments, found), credentials=logins, timeout=timeout(arguments))
