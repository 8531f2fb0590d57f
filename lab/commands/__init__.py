"""The commands of ``python -m lab``."""

import argparse
from collections.abc import Sequence

from lab.commands import check, simulate
from quorate.cli.commands import Command
from quorate.cli.main import exit_status

_COMMANDS: dict[str, tuple[Command, str]] = {
    "simulate": (simulate, "run deterministic simulations of a protocol with fault injection"),
    "check": (check, "check a recorded history against a consistency model"),
}


def main(words: Sequence[str]) -> int:
    """Run the command that ``words`` name, and return its exit status."""
    parser = argparse.ArgumentParser("python -m lab")
    commands = parser.add_subparsers(dest="command", required=True)
    for name, (command, purpose) in _COMMANDS.items():
        command.add_arguments(commands.add_parser(name, help=purpose))
    arguments = parser.parse_args(words)
    return exit_status(lambda: _COMMANDS[arguments.command][0].run(arguments))
