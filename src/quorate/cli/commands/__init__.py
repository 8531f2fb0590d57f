"""The table of subcommands and their dispatch. A subcommand is imported only when it runs, to keep start-up fast."""

import argparse
import sys
from collections.abc import Sequence
from importlib import import_module
from typing import NoReturn, Protocol

from quorate import __version__, builds
from quorate.errors import UsageError

_COMMANDS = {
    "demo": "watch a consistency mechanism work, and survive a fault",
    "up": "start and supervise a local cluster of all services",
    "down": "stop the local cluster",
    "logs": "show the logs of the local cluster",
    "ui": "serve the web console",
    "zookeeper": "run one ZooKeeper member from its zoo.cfg",
    "kafka": "run one Kafka node from its server.properties",
    "sentinel": "run one Redis sentinel from its sentinel.conf",
    "consul": "run one Consul agent from its flags and configuration files",
    "serve": "run one node of the key-value store and the registry from its node.toml",
    "topic": "list, create, describe and delete Kafka topics, and produce and consume records",
    "group": "show Kafka's consumer groups and their lag",
    "znode": "list, read and write the znodes of ZooKeeper",
    "kv": "read and write the key-value store",
    "registry": "register, look up and watch services",
    "lock": "run a command while holding a lock",
    "txn": "list and resolve in-doubt transactions",
    "member": "list and change the members of a key-value store or a ZooKeeper ensemble",
    "status": "show the health and role of each member",
    "backup": "back up a running ZooKeeper ensemble or key-value store",
    "restore": "restore a backup into a member of a new ensemble or store",
    "rejoin": "set a stopped node's history aside, to resolve a conflict of two histories",
    "unit": "print a systemd unit for a server",
    "fault": "inject faults into the members of `quorate up`, for tests",
    "check": "check a recorded history against a consistency model",
    "simulate": "run deterministic simulations of a protocol with fault injection",
    "explore": "model-check a small ensemble, and show a counterexample if there is one",
}


class Command(Protocol):
    """The interface of a subcommand's module."""

    def add_arguments(self, parser: argparse.ArgumentParser) -> None: ...

    def run(self, arguments: argparse.Namespace) -> int: ...


class _OneSentenceParser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise UsageError(f"{message} (see {self.prog} --help)")

    def _match_arguments_partial(self, actions: Sequence[argparse.Action], arg_strings_pattern: str) -> list[int]:
        """Let an optional positional argument follow an option, as in ``topic produce orders --key k VALUE``.

        Early releases of Python 3.12, and 3.11, match it with nothing as soon as they reach the option.
        """
        counts = super()._match_arguments_partial(actions, arg_strings_pattern)
        if arg_strings_pattern.startswith("O", sum(counts)):
            while counts and not counts[-1]:
                counts.pop()
        return counts


class _Version(argparse.Action):
    """Prints the version. Unlike argparse's action, it finds out the build only if the option is used."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object, **__: object) -> NoReturn:
        sys.stdout.write(f"quorate {__version__} ({builds.running()} build)\n")
        parser.exit()


def run(words: Sequence[str]) -> int:
    """Parse the arguments, run the subcommand, and return its exit status."""
    parser = _OneSentenceParser("quorate", description="Coordination services for distributed systems.")
    parser.add_argument("--version", action=_Version, nargs=0, dest=argparse.SUPPRESS, help="show version and build")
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
