"""Keeps each container's address from one start of a data folder to the next.

Servers store the addresses of their peers. So an address must not depend on the order of the file or on the path of the
data folder. An address moves to another container only together with the data, that is, when a container and its folder
are renamed.
"""

import json
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from quorate import formats
from quorate.cluster.data_dir import container_folder
from quorate.cluster.description import Site
from quorate.cluster.services import SERVICES
from quorate.errors import UsageError
from quorate.runtime.net.container import MACHINE, allocate_addresses, has_addresses

_FILE: Final = "containers.json"
OWN: Final = "address"
"""The file in a container's folder that records which address the container had when it wrote its data."""


def assign(site: Site, names: Sequence[str], *, can_share: bool) -> dict[str, str]:
    """Reserve and return the address of each container, including those of earlier starts. Raises UsageError.

    If ``can_share`` is true and the system has only one loopback address, all containers get 127.0.0.1.
    """
    folder = site.data.path
    if site.description.temporary:
        return dict(zip(names, _allocate(len(names), folder, "", can_share), strict=True))
    subnet, earlier = _recorded(Path(folder, _FILE))
    known = list(dict.fromkeys([*earlier, *names]))
    addresses = _allocate(len(known), folder, subnet, can_share)
    for name in names:
        for address in _own_addresses(folder, name) & set(addresses):
            old, new = addresses.index(address), known.index(name)
            if not _own_addresses(folder, known[old]) and known[old] not in names:
                known[old], known[new] = name, known[old]
    if addresses:
        record = {"subnet": addresses[0].rpartition(".")[0], "containers": known}
        site.data.write_file(_FILE, json.dumps(record, indent=2) + "\n")
    return dict(zip(known, addresses, strict=True))


def _allocate(count: int, folder: str, subnet: str, can_share: bool) -> list[str]:
    has_shared = subnet == MACHINE.rpartition(".")[0]
    if has_shared and not can_share:
        raise UsageError(f"the containers of {folder} share {MACHINE}, but these cannot; name another --data-dir")
    if has_shared or (can_share and not subnet and not has_addresses()):
        return [MACHINE] * count
    return allocate_addresses(count, os.path.abspath(folder), subnet)


def _own_addresses(folder: str, name: str) -> set[str]:
    files = [Path(container_folder(folder, service, name), OWN) for service in SERVICES]
    return {file.read_text(errors="replace") for file in files if file.is_file()}


def _recorded(file: Path) -> tuple[str, list[str]]:
    try:
        record = json.loads(file.read_bytes())
        formats.check_object(str(file), record)
        subnet = record["subnet"]
        if not re.fullmatch(r"127(\.(1?\d?\d|2[0-4]\d|25[0-5])){2}", subnet, re.ASCII):
            raise ValueError(f"expected a loopback subnet, found {subnet!r}")
        return subnet, [str(name) for name in record["containers"]]
    except FileNotFoundError:
        return "", []
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise UsageError(f"{file} cannot be read, so the containers' addresses are unknown: {error}") from None
