"""``quorate consul agent``, ``validate`` and ``version``, which take the arguments of Consul's commands."""

import argparse
import logging
import sys
from collections.abc import Sequence

from quorate import __version__
from quorate.cli import logs, output
from quorate.errors import ConfigError, QuorateError, UsageError
from quorate.runtime.disk.secret_files import hide_arguments, restrict_umask
from quorate.servers.consul.config import flags, load

CONSUL_VERSION = "1.8.7"
"""The version of Consul that Quorate is compared with."""
_HELP = {
    "agent": "[-dev] [-config-file FILE] [-config-dir DIRECTORY] [-config-format hcl|json] [-hcl TEXT] [FLAG ...]\n\n"
    "Runs a Consul agent (docs/servers/consul.md). Each of these flags sets a key of the configuration:\n\n"
    + "\n".join(f"  -{name:<28}{key}" for name, key in sorted(flags.SETTINGS.items())),
    "validate": "[-quiet] [-config-format hcl|json] FILE_OR_DIRECTORY ...\n\nChecks a complete agent configuration.",
    "version": "[-format pretty|json]\n\nPrints the versions of Quorate and of the Consul API.",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-v", "-version", "--version", action="store_true", help="the same as the command version")
    parser.add_argument(
        "words",
        metavar="COMMAND [FLAG ...]",
        nargs=argparse.REMAINDER,
        help="agent, validate or version, with Consul's flags (see quorate consul COMMAND -help)",
    )


def run(arguments: argparse.Namespace) -> int:
    name, *argv = ["version"] if arguments.version else arguments.words or [""]
    if not name:
        raise UsageError("a command is missing, expected agent, validate or version")
    if name not in _HELP:
        from quorate.cli.suggestions import hint

        if suggestion := hint(name, _HELP):
            raise UsageError(f"invalid choice: {name!r}{suggestion} (see quorate consul --help)")
        raise UsageError(
            f"consul {name}: only agent, validate and version are part of Quorate; use Consul's own CLI for the other "
            "commands, which works with Quorate's agents"
        )
    if {"-h", "-help", "--help"} & set(argv):
        output.print_text(f"usage: quorate consul {name} {_HELP[name]}\n")
        return 0
    try:
        return {"agent": _agent, "validate": _validate, "version": _version}[name](argv)
    except ConfigError as error:
        # Consul's exit status for an invalid configuration is 1.
        raise QuorateError(str(error)) from None


def _agent(argv: Sequence[str]) -> int:
    config = load(argv)
    if secrets := _secret_arguments(argv):
        hide_arguments(secrets)
    logs.configure(config.log_level, None)
    restrict_umask()
    # Imported late, so that configuration errors are reported without loading the agent.
    from quorate.node.consul import log_output, process

    log_output.configure(config.log)
    for warning in config.warnings:
        logging.getLogger(__name__).warning("%s", warning)
    return process.run(config)


def _secret_arguments(argv: Sequence[str]) -> list[str]:
    """Return the arguments that hold the gossip key or HCL, which may contain tokens."""
    names = ("-encrypt", "--encrypt", "-hcl", "--hcl")
    return [
        word for before, word in zip(["", *argv], argv, strict=False)
        if before in names or ("=" in word and word.partition("=")[0] in names)
    ]  # fmt: skip


def _validate(argv: Sequence[str]) -> int:
    parsed_flags, paths = flags.parse(argv, ("quiet", "config-format"), ("quiet",))
    options = dict(parsed_flags)
    if not paths:
        raise ConfigError("consul validate: expected at least one file or directory")
    config = load([f"-config-format={options.get('config-format', '')}", *(f"-config-file={path}" for path in paths)])
    if not options.get("quiet"):
        for warning in config.warnings:
            sys.stderr.write(f"{warning}\n")
        output.print_text("Configuration is valid!\n")
    return 0


def _version(argv: Sequence[str]) -> int:
    """Print the first line of ``consul version``, which deployment tools parse, and then Quorate's version."""
    style = dict(flags.parse(argv, ("format",), ())[0]).get("format", "pretty")
    if style == "json":
        output.print_json({"Version": CONSUL_VERSION, "Revision": "", "Prerelease": "", "Quorate": __version__}, 3)
    elif style == "pretty":
        output.print_text(
            f"Consul v{CONSUL_VERSION}\nThis is Quorate {__version__}, which implements the API of that version.\n"
        )
    else:
        raise ConfigError("expected pretty or json", "-format")
    return 0
