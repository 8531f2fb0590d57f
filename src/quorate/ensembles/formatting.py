"""Formats the members of ``quorate up`` (decision 51).

All members of a service are in one data folder. If none of them has data, they are founders. Otherwise a member whose
directory was deleted is a joiner, or for Redis a replica.
"""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress

from quorate.cluster.data_dir import DataFolder
from quorate.cluster.services import SERVICES, redis, sentinel
from quorate.errors import QuorateError, UsageError


def prepare(folder: DataFolder, service: str, number: int, started: Sequence[str] = ()) -> str:
    """Prepare a member's directory for its next start. Return the reason why the start must wait, or ""."""
    files, layout = _files(folder, service), folder.layout(service, number, started)
    try:
        must_follow = service == "redis" and redis.would_erase_replicas(layout)
        if must_follow and sentinel.last_master(layout) == layout.ports["server"]:
            return "it has lost its data, and is still the master. Wait for a failover"
        if must_follow or not os.path.exists(files[number - 1]):
            folder.write_member(service, number, started)
    except (OSError, UsageError) as error:
        return f"its folder cannot be prepared: {error}"
    if service in _PREPARE:
        with suppress(QuorateError):  # The member then refuses its directory, and logs the reason.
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
    """Format a deleted member as a joiner. If no member has the metadata of a cluster, format all as founders."""
    if os.path.exists(os.path.join(os.path.dirname(file), "data", "meta.properties")):
        return
    from quorate.kafka.storage_format import FormatPlan
    from quorate.node.kafka import directories
    from quorate.node.maintenance import format_kafka

    configs = {each: format_kafka.load(each) for each in files}
    members = [*map(directories.survey, configs.values())]
    cluster_id = max(member.cluster_id for member in members) or directories.new_cluster_id()
    joins = any(member.has_metadata for member in members)
    for each in [file] if joins else files:
        directories.format_directories(configs[each], FormatPlan(cluster_id, joins))


_PREPARE: dict[str, Callable[[str, Sequence[str]], None]] = {"kv": _prepare_kv, "kafka": _prepare_kafka}
