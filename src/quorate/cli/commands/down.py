"""``quorate down``: stops the running ``quorate up``, and returns once all its processes have ended.

The data is kept, unless the cluster was started with ``--temporary``. It is not an error if no cluster is running, so
that clean-up scripts can always call it.
"""

import argparse
import os
import sys
from contextlib import closing

from quorate.cli import running_cluster
from quorate.cluster import discovery, messages
from quorate.cluster.control_client import ControlClient
from quorate.cluster.data_dir import wait_until_unlocked
from quorate.common.time_units import MINUTE, SECOND

_STOP_TIMEOUT = 1 * MINUTE
"""How long to wait for the cluster to stop. The supervisor kills its members much sooner."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    running_cluster.add_argument(parser)


def run(arguments: argparse.Namespace) -> int:
    """Return 0. Raises UsageError if several clusters are running, or QuorateError if the cluster does not stop."""
    try:
        folder = discovery.find(arguments.data_dir).data_dir
    except discovery.NotRunningError as error:
        sys.stderr.write(f"nothing to stop: {error}\n")
        return 0
    with closing(ControlClient(folder)) as control:
        wait_until_unlocked(folder, _STOP_TIMEOUT / SECOND, lambda: control.send(messages.Shutdown()))
    sys.stderr.write(f"stopped the cluster in {folder}; its data is {'kept' if os.path.isdir(folder) else 'deleted'}\n")
    return 0
