"""``kafka-storage`` and ``kafka-server-start``."""

import asyncio
import os
import socket
import time
import uuid
from collections.abc import Sequence
from contextlib import ExitStack, closing

from quorate.cli.commands import kafka
from quorate.cli.commands.tool.common import Parser, write
from quorate.common import properties
from quorate.common.disk import Remove, Rename, Sync, Write
from quorate.common.settings import IgnoredSettings, from_properties
from quorate.errors import StorageError, UsageError
from quorate.kafka.config import parser as serverfile
from quorate.kafka.config import variables
from quorate.kafka.config.listeners import BOOTSTRAP_SERVERS, VOTERS
from quorate.kafka.config.server import ServerConfig
from quorate.kafka.log.file_names import TEMPORARY
from quorate.kafka.log.meta_properties import PROPERTIES, id_text, pack_meta_properties


def _is_replaced(file: str) -> bool:
    """Return whether the variables take the place of a file, because only the originals' images contain it."""
    suffix = f"/{os.path.normpath(file)}"
    return not os.path.exists(file) and any(f"/{path}".endswith(suffix) for path in variables.UNREAD_FILES)


def start(words: Sequence[str]) -> int:
    parser = Parser("kafka-server-start")
    kafka.add_arguments(parser)
    arguments = parser.parse_args(words)
    if arguments.file is not None and _is_replaced(arguments.file):
        arguments.file = None
    return kafka.run(arguments)


def storage(words: Sequence[str]) -> int:
    parser = Parser("kafka-storage")
    actions = parser.add_subparsers(dest="action", required=True)
    actions.add_parser("random-uuid", help="print a new cluster id")
    options = actions.add_parser("format", help="write meta.properties to the node's directories")
    options.add_argument("--config", "-c", metavar="SERVER.PROPERTIES", required=True)
    options.add_argument("--cluster-id", "-t", metavar="ID", required=True)
    options.add_argument("--ignore-formatted", "-g", action="store_true")
    options.add_argument("--standalone", "-s", action="store_true", help="require that this is the only controller")
    arguments = parser.parse_args(words)
    if arguments.action == "random-uuid":
        # An id that starts with a hyphen would be taken for an option.
        while (text := id_text(uuid.uuid4().bytes)).startswith("-"):
            pass
        write(text)
        return 0
    file, ignored = arguments.config, IgnoredSettings(False)
    if _is_replaced(file):
        settings = variables.read(os.environ, [], ignored).settings
    else:
        settings = from_properties(properties.read(file), file)
        if arguments.standalone and {each.key: each.value for each in settings}.get(VOTERS, "").strip():
            raise UsageError(f"--standalone cannot be used with {VOTERS}; remove it, and set {BOOTSTRAP_SERVERS}")
    config = serverfile.build(settings, file, socket.gethostname(), os.environ, ignored)
    if arguments.standalone and not (config.controller and len(config.voters) == 1):
        raise UsageError("--standalone: expected the settings of a controller that lists no other controllers")
    config.new_cluster_id = arguments.cluster_id
    asyncio.run(_format(config, arguments.ignore_formatted))
    return 0


def _is_formatted(folder: str) -> bool:
    return os.path.exists(os.path.join(folder, PROPERTIES))


async def _format(config: ServerConfig, ignore_formatted: bool) -> None:
    from quorate.kafka.log_dir_checks import StorageDirectories
    from quorate.node.kafka.process import lock
    from quorate.runtime.disk.file_disk import FileDisk
    from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

    loop = asyncio.get_running_loop()
    paths = dict.fromkeys([*config.log_dirs, config.metadata_dir] if config.controller else config.log_dirs)
    with ExitStack() as stack:
        # `docker compose up` repeats an init container while the node runs, and then there is nothing to write.
        if not all(map(_is_formatted, paths)):
            for path in paths:
                stack.callback(os.close, lock(path))
        env = stack.enter_context(closing(AsyncioEnvironment(loop)))
        found = StorageDirectories(env, lambda path: stack.enter_context(closing(FileDisk(path, loop))), config, {})
        folders = {each.path: each for each in (*found.logs, found.metadata) if each is not None}
        new = [folder for folder in folders.values() if not folder.disk.exists(PROPERTIES)]
        if len(new) < len(folders) and not ignore_formatted:
            raise UsageError(
                f"Log directory {next(path for path, each in folders.items() if each not in new)} is already formatted."
                " Use --ignore-formatted to ignore this directory and format the others."
            )
        if found.cluster_id != config.new_cluster_id:
            # Kafka before 3.7 went on too, and the scripts of that time pass a random id at each start.
            write(f"WARN: the cluster id stays {found.cluster_id}, and is not {config.new_cluster_id}", error=True)
        if not new:
            write("All of the log directories are already formatted.")
        for folder in new:
            write(f"Formatting {'metadata' if folder.path == config.metadata_dir else 'data'} directory {folder.path}.")
            part, data = PROPERTIES + TEMPORARY, pack_meta_properties(folder.identity, time.time_ns() // 1_000_000)
            done: asyncio.Future[StorageError | None] = loop.create_future()
            steps = Remove(part), Write(part, 0, [data]), Sync(part), Rename(part, PROPERTIES), Sync("")
            folder.disk.submit(steps, done.set_result)
            if error := await done:
                raise error
