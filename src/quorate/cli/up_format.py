"""Formats the members of ``quorate up`` (decision 51).

The members of a service that the data folder has never run are founders. After that, a member whose directory was
deleted is a joiner.
"""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress

from quorate.cluster.data_dir import DataFolder
from quorate.cluster.services import HOST, SERVICES
from quorate.errors import QuorateError


def found(folder: DataFolder, service: str) -> None:
    """Format all members of a new service. An interrupted call can be repeated. Raises QuorateError."""
    if service in _FOUND:
        for file in _files(folder, service):
            _FOUND[service](file)


def prepare(folder: DataFolder, service: str, number: int) -> None:
    """Prepare a member's directory for its next start. If that fails, the member refuses it, and logs the reason."""
    if service in _PREPARE:
        files = _files(folder, service)
        with suppress(QuorateError):
            _PREPARE[service](files[number - 1], files)


def _files(folder: DataFolder, service: str) -> list[str]:
    numbers = range(1, len(folder.ports[service]) + 1)
    return [os.path.join(folder.member(service, number), SERVICES[service].file) for number in numbers]


def _found_kv(file: str) -> None:
    from quorate.node.store import config, directory

    if directory.read(member := config.load(file)) is None:
        directory.create(member, joins=False)


def _prepare_kv(file: str, files: Sequence[str]) -> None:
    from quorate.node.store import config, directory

    if directory.read(member := config.load(file)) is not None:
        directory.move(member)  # The ports and the advertised host can change with each start.
    elif any(other and other.logged for other in map(directory.read, map(config.load, files))):
        directory.create(member, joins=True)


def _prepare_kafka(file: str, files: Sequence[str]) -> None:
    """Format a deleted member as a joiner. If no member has the metadata of a cluster, format all as founders."""
    if os.path.exists(os.path.join(os.path.dirname(file), "data", "meta.properties")):
        return
    from quorate.common import properties
    from quorate.common.settings import IgnoredSettings, from_properties
    from quorate.kafka.config import parser
    from quorate.kafka.storage_format import FormatPlan
    from quorate.node.kafka import directories

    configs = {
        each: parser.build(from_properties(properties.read(each), each), each, HOST, {}, IgnoredSettings())
        for each in files
    }
    members = [*map(directories.survey, configs.values())]
    cluster_id = max(member.cluster_id for member in members) or directories.new_cluster_id()
    joins = any(member.has_metadata for member in members)
    for each in [file] if joins else files:
        directories.format_directories(configs[each], FormatPlan(cluster_id, joins))


_FOUND: dict[str, Callable[[str], None]] = {"kv": _found_kv}
_PREPARE: dict[str, Callable[[str, Sequence[str]], None]] = {"kv": _prepare_kv, "kafka": _prepare_kafka}
