"""Keeps each container's address from one start of a data folder to the next.

Servers store the addresses of their peers. So an address must not depend on the order of the file or on the path of
the folder, and it never passes to another container.
"""

import json
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from quorate.cluster.description import Site
from quorate.errors import UsageError
from quorate.runtime.net.container import allocate_addresses

_FILE: Final = "containers.json"


def assign(site: Site, names: Sequence[str]) -> dict[str, str]:
    """Reserve and return the address of each container that the folder has ever had. Raises UsageError."""
    folder = site.data.path
    if site.description.temporary:
        return dict(zip(names, allocate_addresses(len(names), os.path.abspath(folder)), strict=True))
    subnet, earlier = _recorded(Path(folder, _FILE))
    names = list(dict.fromkeys([*earlier, *names]))
    addresses = allocate_addresses(len(names), os.path.abspath(folder), subnet)
    if addresses:
        record = {"subnet": addresses[0].rpartition(".")[0], "containers": names}
        site.data.write_file(_FILE, json.dumps(record, indent=2) + "\n")
    return dict(zip(names, addresses, strict=True))


def _recorded(file: Path) -> tuple[str, list[str]]:
    try:
        record = json.loads(file.read_bytes())
        subnet = record["subnet"]
        if not re.fullmatch(r"127(\.(1?\d?\d|2[0-4]\d|25[0-5])){2}", subnet, re.ASCII):
            raise ValueError(f"expected a loopback subnet, found {subnet!r}")
        return subnet, [str(name) for name in record["containers"]]
    except FileNotFoundError:
        return "", []
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise UsageError(f"{file} cannot be read, so the containers' addresses are unknown: {error}") from None
