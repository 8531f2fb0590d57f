"""Formats the directories of a simulated Kafka node, as its operator does before a start."""

from collections.abc import Callable, Sequence
from random import Random

from lab.simulation.engine.disk.files import VirtualFiles
from quorate.common.disk import Operation
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.storage_format import FormatPlan, format_node


def format_files(config: ServerConfig, plan: FormatPlan, files: Callable[[str], VirtualFiles], random: Random) -> None:
    """Format the unformatted directories. ``files`` returns a directory's volume. Raises as ``format_node`` does."""

    def execute(folder: str, operations: Sequence[Operation]) -> None:
        for operation in operations:
            files(folder).execute(operation)

    format_node(config, plan, lambda folder: files(folder).durable(), execute, random.randbytes, 0)
