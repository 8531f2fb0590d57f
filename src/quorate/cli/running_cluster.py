"""The ``--data-dir`` option of commands that work on a running ``quorate up``.

``cluster.discovery`` is imported only if it is needed, because commands that are given addresses should start quickly.
"""

import argparse
import os
from collections.abc import Mapping
from typing import NamedTuple

from quorate.errors import UsageError


class Target(NamedTuple):
    """Servers as ``host:port,…``. If they were discovered, ``credentials`` has their ``Service.credentials``."""

    address: str
    credentials: Mapping[str, str]


def add_argument(parser: argparse._ActionsContainer, default: str | None = None) -> None:
    """Add ``--data-dir``, whose value is for ``cluster.discovery.find``."""
    parser.add_argument(
        "--data-dir",
        metavar="DIR",
        default=default,
        help="the data folder of `quorate up` (default: $QUORATE_DATA_DIR, ./data, or your only running cluster)",
    )


def add_target_arguments(parser: argparse.ArgumentParser, what: str, endpoint: str, variable: str, step: str) -> None:
    """Add the options that ``target`` reads, and ``--timeout``. ``what`` and ``step`` appear in the help texts."""
    parser.add_argument(
        "--address",
        metavar="HOST:PORT[,…]",
        help=f"{what}, as `quorate up` prints them after `{endpoint}` (default: ${variable}, or the running cluster)",
    )
    add_argument(parser)
    parser.add_argument(
        "--timeout", type=float, default=5.0, metavar="SECONDS", help=f"timeout for each {step} (default: %(default)g)"
    )


def target(arguments: argparse.Namespace, endpoint: str, variable: str) -> Target:
    """Return the servers from ``--address``, ``--data-dir``, the environment ``variable``, or discovery.

    Raises:
        UsageError: No address is given, and no running cluster with this endpoint is found.
    """
    if arguments.address:
        return Target(arguments.address, {})
    if not arguments.data_dir and os.environ.get(variable):
        return Target(os.environ[variable], {})
    from quorate.cluster import discovery
    from quorate.cluster.services import SERVICES

    try:
        cluster = discovery.find(arguments.data_dir)
    except discovery.NotRunningError as error:
        raise UsageError(f"{error}; for other servers, use --address or ${variable}") from None
    address = ",".join(cluster.addresses(endpoint))
    service = next(name for name, service in SERVICES.items() if endpoint in service.endpoints)
    return Target(address, cluster.credentials.get(service, {}))
