"""Initializes (formats) the data directories of the members of ``quorate up``.

All members of a service are in one data folder. If none of them has data, they form a new cluster. Otherwise, a member
whose directory was deleted joins the existing cluster. A Redis member joins as a replica.
"""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from quorate.cluster.data_dir import DataFolder
from quorate.cluster.services import SERVICES, sentinel
from quorate.errors import QuorateError, UsageError


def prepare(folder: DataFolder, service: str, number: int, started: Sequence[str] = ()) -> str:
    """Prepare a member's directory for its next start. Return the reason why the start must wait, or ""."""
    files, layout = _files(folder, service), folder.layout(service, number, started)
    configure = partial(folder.write_member, service, number, started)
    try:
        if service == "redis":
            return sentinel.group(layout).prepare(layout.ports["server"], configure)
        if not os.path.exists(files[number - 1]):
            configure()
    except (OSError, UsageError) as error:
        return f"its folder cannot be prepared: {error}"
    if service in _PREPARE:
        # Ignore an error here, because the member will refuse its directory when it starts, and log the reason.
        with suppress(QuorateError):
            _PREPARE[service](files[number - 1], files)
    return ""


def _files(folder: DataFolder, service: str) -> list[str]:
    numbers = range(1, len(folder.ports[service]) + 1)
    return [os.path.join(folder.member(service, number), SERVICES[service].file) for number in numbers]


def _prepare_kv(file: str, files: Sequence[str]) -> None:
    from quorate.node.store import config, directory

    if directory.read(member := config.load(file)) is not None:
        directory.move(member)  # The ports and the advertised host can change with each start.
        return
    members = [*map(config.load, files)]
    joins = any(map(directory.has_data, members))
    for each in [member] if joins else members:
        if directory.read(each) is None:
            directory.create(each, joins=joins)


def _prepare_kafka(file: str, files: Sequence[str]) -> None:
    if os.path.exists(os.path.join(os.path.dirname(file), "data", "meta.properties")):
        return
    from quorate.node.kafka import directories
    from quorate.node.maintenance import format_kafka

    configs = {each: format_kafka.load(each) for each in files}
    directories.format_member(configs[file], [*configs.values()], directories.new_cluster_id())


_PREPARE: dict[str, Callable[[str, Sequence[str]], None]] = {"kv": _prepare_kv, "kafka": _prepare_kafka}
