"""The commands, and what the words of a command line ask for. A command is imported only when it is asked for, because a member's start-up time counts."""

import argparse
from collections.abc import Sequence
from importlib import import_module
from typing import NoReturn, Protocol

from quorate import __version__
from quorate.errors import UsageError

_COMMANDS = {
    "up": "start a whole platform on this machine and keep it running",
    "zookeeper": "run one ZooKeeper member from its zoo.cfg",
    "kafka": "run one Kafka node from its server.properties",
    "sentinel": "run one Redis sentinel from its sentinel.conf",
    "serve": "run one node of a deployment from its configuration file",
    "kv": "read and write the key-value store",
    "registry": "register services, find them and watch them",
    "lock": "run a command while holding a lock",
    "txn": "show transactions in doubt, and end them",
    "member": "show and change the members of a cluster",
    "status": "show how members are doing, of any service",
    "backup": "back up an ensemble or a store while it serves",
    "restore": "begin a new ensemble or store with a backup",
    "unit": "print a systemd unit for a server",
    "fault": "kill, pause or cut off members of `quorate up`, for tests",
    "check": "check what clients saw against what the system promises",
    "simulate": "run a protocol with faults in virtual time, from seeds",
    "explore": "visit every state of a small ensemble, and draw the way to one that must not be",
}


class Command(Protocol):
    """What the module of a command offers."""

    def add_arguments(self, parser: argparse.ArgumentParser) -> None: ...

    def run(self, arguments: argparse.Namespace) -> int: ...


class _OneSentenceParser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise UsageError(f"{message} (see {self.prog} --help)")


def run(words: Sequence[str]) -> int:
    parser = _OneSentenceParser("quorate", description="Keeps distributed systems consistent.")
    parser.add_argument("--version", action="version", version=f"quorate {__version__}")
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", required=True)
    name = next((word for word in words if not word.startswith("-")), "")
    command: Command | None = None
    for known, purpose in _COMMANDS.items():
        sub = commands.add_parser(known, help=purpose, description=purpose[0].upper() + purpose[1:] + ".")
        if known == name:
            command = _load(known)
            command.add_arguments(sub)
    arguments = parser.parse_args(words)
    if command is None:
        raise UsageError("a command is missing (see quorate --help)")
    return command.run(arguments)


def _load(name: str) -> Command:
    module: Command = import_module(f"{__name__}.{name}")
    return module
