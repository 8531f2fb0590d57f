"""``kafka-storage`` and ``kafka-server-start``."""

import argparse
import os
import re
import secrets
from base64 import b64decode
from collections.abc import Sequence

from quorate.cli.commands import kafka
from quorate.cli.commands.tool.common import Parser, write
from quorate.errors import UsageError
from quorate.node.kafka import directories
from quorate.node.maintenance import format_kafka
from quorate.runtime.disk.secret_files import restrict_umask
from quorate.servers.kafka.config import variables
from quorate.servers.kafka.config.listeners import BOOTSTRAP_SERVERS, VOTERS
from quorate.servers.kafka.config.server import ScramUser, ServerConfig
from quorate.servers.kafka.controller.quotas_and_credentials import (
    ITERATIONS_MAX,
    ITERATIONS_MIN,
    MECHANISMS,
    scram_record,
)
from quorate.servers.kafka.log.meta_properties import id_from
from quorate.servers.kafka.metadata.checkpoint import Voter
from quorate.servers.kafka.protocol import Message
from quorate.servers.kafka.storage_format import FormatPlan

_VOTER = re.compile(r"([0-9]{1,9})@(?:\[([^\]]+)\]|([^:]+)):([0-9]{1,5}):(.*)")


def _is_replaced(file: str) -> bool:
    """Return whether ``file`` is one of the original container images' configuration files, and is missing here.

    The environment variables then take the place of the file.
    """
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
    options = actions.add_parser("format", help="format the node's directories")
    options.add_argument("--config", "-c", metavar="SERVER.PROPERTIES", required=True)
    options.add_argument("--cluster-id", "-t", metavar="ID", required=True)
    options.add_argument("--ignore-formatted", "-g", action="store_true", help="skip the formatted directories")
    options.add_argument("--add-scram", "-S", metavar="MECHANISM=[name=…,password=…]", action="append", default=[])
    quorum = options.add_mutually_exclusive_group()
    quorum.add_argument("--standalone", "-s", action="store_true", help="begin a dynamic quorum with this controller")
    quorum.add_argument("--initial-controllers", "-I", metavar="ID@HOST:PORT:DIRECTORY-ID[,…]", help="or with these")
    quorum.add_argument("--no-initial-controllers", "-N", action="store_true", help="join a dynamic quorum")
    arguments = parser.parse_args(words)
    if arguments.action == "random-uuid":
        write(directories.new_cluster_id())
    else:
        _format(arguments)
    return 0


def _format(arguments: argparse.Namespace) -> None:
    is_image = _is_replaced(arguments.config)
    config = format_kafka.load(None if is_image else arguments.config)
    voters = _initial_voters(config, arguments)
    is_unspecified = config.is_dynamic_controller and not voters and not arguments.no_initial_controllers
    if is_unspecified and not is_image:
        raise UsageError(
            f"Because {VOTERS} is not set on this controller, you must specify one of the following: --standalone,"
            " --initial-controllers, or --no-initial-controllers."
        )
    users = [*map(_scram_record, arguments.add_scram)]
    found = directories.survey(config)
    if found.identities and not arguments.ignore_formatted:
        raise UsageError(
            f"Log directory {next(iter(found.identities))} is already formatted."
            " Use --ignore-formatted to ignore this directory and format the others."
        )
    cluster_id = found.cluster_id or arguments.cluster_id
    if cluster_id != arguments.cluster_id:
        # Only warn, because Kafka before 3.7 also continued, and scripts for it pass a random id at each start.
        write(f"WARN: the cluster id stays {cluster_id}, and is not {arguments.cluster_id}", error=True)
    for path in found.failures:
        write(f"I/O error trying to read log directory {path}. Ignoring...")
    # As in Kafka, --no-initial-controllers has no effect on a static quorum.
    plan = FormatPlan(cluster_id, config.is_dynamic_controller and config.node_id not in voters, voters, users)
    restrict_umask()
    paths = directories.format_directories(config, directories.as_image(config, plan) if is_unspecified else plan)
    for path in paths:
        write(f"Formatting {'metadata' if path == config.metadata_dir else 'data'} directory {path}.")
    if not paths:
        write("All of the log directories are already formatted.")


def _initial_voters(config: ServerConfig, arguments: argparse.Namespace) -> dict[int, Voter]:
    if not arguments.standalone and arguments.initial_controllers is None:
        return {}
    if config.values.get(VOTERS):
        raise UsageError(
            f"You cannot specify {VOTERS} and format the node with --initial-controllers or --standalone. For a dynamic"
            f" quorum, replace it with {BOOTSTRAP_SERVERS}."
        )
    if arguments.standalone:
        if not config.controller:
            raise UsageError("You can only use --standalone on a controller.")
        return directories.standalone(config)
    voters = {}
    for text in arguments.initial_controllers.split(","):
        match = _VOTER.fullmatch(text.strip())
        if match is None or int(match[4]) > 0xFFFF:
            raise UsageError(f"--initial-controllers: invalid voter {text!r}, expected ID@HOST:PORT:DIRECTORY-ID")
        if int(match[1]) in voters:
            raise UsageError(f"--initial-controllers: Node id {match[1]} was specified more than once.")
        try:
            voters[int(match[1])] = Voter(match[2] or match[3], int(match[4]), id_from(match[5]))
        except ValueError as error:
            raise UsageError(f"--initial-controllers: {error}") from None
    return voters


def _scram_record(text: str) -> Message:
    """Parse the value of ``--add-scram``. Raises UsageError, whose message has no part of a password."""
    match = re.fullmatch(r"([\w-]+)=\[(.*)\]", text.strip())
    if match is None:
        raise UsageError("--add-scram: invalid value, expected MECHANISM=[name=NAME,password=PASSWORD]")
    if match[1] not in (name for name, _ in MECHANISMS.values()):
        raise UsageError(f"The add-scram mechanism {match[1]} is not supported.")
    fields = {}
    for part in match[2].split(","):
        key, equals, value = part.partition("=")
        if not equals or key not in ("name", "password", "salt", "saltedpassword", "iterations"):
            raise UsageError("--add-scram: expected only name=, password=, salt=, saltedpassword= and iterations=")
        fields[key] = value[1:-1] if value.startswith('"') and value.endswith('"') else value
    if "name" not in fields:
        raise UsageError("You must supply 'name' to add-scram")
    if ("password" in fields) == ("saltedpassword" in fields):
        raise UsageError("You must supply one of 'password' or 'saltedpassword' to add-scram")
    if "saltedpassword" in fields and "salt" not in fields:
        raise UsageError("You must supply 'salt' with 'saltedpassword' to add-scram")
    try:
        iterations = int(fields.get("iterations", ITERATIONS_MIN))
        decoded = {key: b64decode(fields[key], validate=True) for key in fields.keys() & {"salt", "saltedpassword"}}
    except ValueError:
        raise UsageError("--add-scram: iterations must be a number, and salt and saltedpassword Base64") from None
    if not ITERATIONS_MIN <= iterations <= ITERATIONS_MAX:
        raise UsageError(f"The 'iterations' value must be from {ITERATIONS_MIN} to {ITERATIONS_MAX} for add-scram")
    user = ScramUser(match[1], fields["name"], fields.get("password", ""))
    return scram_record(user, decoded.get("salt", secrets.token_bytes(32)), iterations, decoded.get("saltedpassword"))
