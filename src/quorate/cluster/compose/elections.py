"""Reads the results of Redis failovers from the sentinels' files in a data folder.

After a failover, the master named in the compose file may lack recent writes. If it became the master again, its
replicas would discard those writes. Each start therefore reads the files of all sentinels, including sentinels that are
not started this time. A *group* is a master with its replicas. It is identified by the master's address in the compose
file.
"""

import json
from pathlib import Path
from typing import Final, NamedTuple

from quorate.errors import UsageError
from quorate.servers.sentinel.protocol import split_args

SENTINEL_FILE: Final = "sentinel.conf"
GROUPS_FILE: Final = "groups.json"
"""The file next to ``SENTINEL_FILE`` that maps each master name to its group."""


class Election(NamedTuple):
    """The master that one sentinel has stored for a group. Addresses are lists of a host and a port."""

    epoch: int
    master: list[str]
    group: list[str]


def stored(data_dir: str) -> list[Election]:
    """Return what all sentinels have stored. Raises UsageError."""
    found: list[Election] = []
    for file in Path(data_dir).glob(f"sentinel/*/{GROUPS_FILE}"):
        try:
            found += _read(file.parent)
        except FileNotFoundError:
            continue  # An earlier start was interrupted while it was replacing the files.
        except (OSError, ValueError) as error:
            raise UsageError(f"{file.parent} cannot be read, so Redis's master is unknown: {error}") from None
    return found


def _read(folder: Path) -> list[Election]:
    groups = json.loads((folder / GROUPS_FILE).read_bytes())
    masters, epochs = {}, {}
    for line in (folder / SENTINEL_FILE).read_text(errors="replace").splitlines():
        if line.startswith("sentinel monitor "):
            _, _, name, host, port, _ = split_args.words(line)
            masters[name] = [host, port]
        elif line.startswith("sentinel config-epoch "):
            _, _, name, epoch = split_args.words(line)
            epochs[name] = int(epoch)
    return [Election(epochs.get(name, 0), masters[name], groups[name]) for name in masters if name in groups]
