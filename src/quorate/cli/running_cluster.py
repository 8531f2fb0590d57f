"""The ``--data-dir`` option of commands that work on a running ``quorate up``.

``cluster.discovery`` is imported only if it is needed, because commands that are given addresses should start quickly.
"""

import argparse
import os

from quorate.errors import UsageError


def add_argument(parser: argparse._ActionsContainer) -> None:
    """Add ``--data-dir``, whose value is for ``cluster.discovery.find``."""
    parser.add_argument(
        "--data-dir",
        metavar="DIR",
        help="the data folder of `quorate up` (default: $QUORATE_DATA_DIR, ./data, or your only running cluster)",
    )


def address(arguments: argparse.Namespace, endpoint: str, variable: str) -> str:
    """Return ``host:port,…`` from ``--address``, ``--data-dir``, the environment ``variable``, or discovery.

    Raises:
        UsageError: No address is given, and no running cluster with this endpoint is found.
    """
    if arguments.address:
        return str(arguments.address)
    if not arguments.data_dir and os.environ.get(variable):
        return os.environ[variable]
    from quorate.cluster import discovery

    try:
        return ",".join(discovery.find(arguments.data_dir).addresses(endpoint))
    except discovery.NotRunningError as error:
        raise UsageError(f"{error}; for other servers, use --address or ${variable}") from None
