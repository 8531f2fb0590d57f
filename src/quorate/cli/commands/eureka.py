"""``quorate eureka [APPLICATION.YML]``: runs one Eureka server, from the properties of a Spring Cloud Eureka server.

Properties may follow the file name, as for ``java -jar``: ``--server.port=8762 --spring.profiles.active=peer2``.
"""

import argparse
import logging
import os
from functools import partial

from quorate.cli import logs, strict_config
from quorate.common import user_files
from quorate.errors import UsageError
from quorate.runtime.disk.secret_files import hide_arguments
from quorate.servers.eureka import config as configuration
from quorate.servers.eureka.spring import EXTENSIONS, Properties, decode, resource_path

_FOLDERS = ("src/main/resources", ".", "config")
"""The folders in which the files are looked for. A later one overrides an earlier one, as in Spring Boot."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "file",
        metavar="APPLICATION.YML",
        nargs="?",
        help="configuration file in Spring Boot's format, YAML or properties (default: application.yml or"
        f" application.properties in {', '.join(_FOLDERS)}); properties may follow as --KEY=VALUE",
    )
    strict_config.add_argument(parser)
    logs.add_argument(parser)
    parser.set_defaults(properties=[])


def run(arguments: argparse.Namespace) -> int:
    hide_arguments(word for word in arguments.properties if "password" in word or "@" in word)
    if arguments.file is None:
        stems = [os.path.join(folder, name) for name in ("bootstrap", "application") for folder in _FOLDERS]
        paths = [stem + ending for stem in stems for ending in EXTENSIONS]
    elif os.path.exists(arguments.file):
        paths = [arguments.file]
    else:
        raise UsageError(f"{arguments.file}: no such file, expected an application.yml or application.properties")
    found = Properties(paths, _read, arguments.properties, os.environ)
    locate = partial(resource_path, classpath=os.path.dirname(paths[0]))
    config = configuration.build(found, locate, arguments.strict_config)
    configuration.require_all_sources(found, config.address)
    logs.configure(arguments.log_level, None)
    for warning in config.warnings:
        logging.getLogger(__name__).warning("%s", warning)
    # Imported late, so that configuration errors are reported without loading the server.
    from quorate.node import eureka

    return eureka.run(config)


def _read(path: str) -> str | None:
    return decode(user_files.read_bytes(path), path) if os.path.exists(path) else None
