"""``quorate serve FILE.toml``: runs one member of the key-value store in the foreground."""

import argparse

from quorate.cli import logs
from quorate.node.store import config as node_config
from quorate.runtime.disk.secret_files import serve_privately


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE.toml", help="the node's configuration (docs/servers/kv.md)")
    logs.add_argument(parser)


def run(arguments: argparse.Namespace) -> int:
    config = node_config.load(arguments.file)
    logs.configure(arguments.log_level, config.sid)
    serve_privately(arguments.file)
    # Imported late, so that configuration errors are reported without loading the server.
    from quorate.node.store import process

    return process.run(config)
