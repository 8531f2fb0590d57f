"""The images' variables and scripts in docs/reference/settings.md, from the tables and parsers that read them."""

import argparse
from collections.abc import Iterator, Mapping
from contextlib import suppress
from unittest import mock

from scripts.reference_tables import code, descriptions, setting, table

from quorate.cli.commands import tool
from quorate.cli.commands.tool.common import Parser
from quorate.servers.kafka.config import bitnami, script_variables, variables
from quorate.servers.zookeeper.config import environment


def _pairs(column: str, pairs: Mapping[str, str]) -> Iterator[str]:
    return table(("Variable", column), ((code(name), code(value)) for name, value in pairs.items()))


def kafka() -> Iterator[str]:
    yield from ("", f"These variables name files in `{variables.SECRETS_DIR}`. A password is the file's content.")
    yield from _pairs("Setting", variables._SECRET_FILES)
    yield from ("", "Debezium's image has its own names in ZooKeeper mode. Its default broker id is 1.")
    yield from _pairs("Same as", script_variables._DEBEZIUM)
    yield ""
    yield "Quorate does not run the commands in the following variables. A command causes an error if a setting needs"
    yield "its output, and a warning otherwise. `CUSTOM_INIT_SCRIPT` always causes an error."
    commands = script_variables._COMMANDS.items()
    rows = ((code(name), code(*(each for each in others if each != name))) for name, others in commands)
    yield from table(("Variable", "Set one of these instead"), rows)
    yield from ("", "The variables that match these regular expressions cause a warning:", "")
    yield from (f"- {code(pattern.pattern)}: {why}." for pattern, why in script_variables._WITHOUT_EFFECT.items())


def bitnami_kafka() -> Iterator[str]:
    texts = descriptions(bitnami)
    yield from table(("Variable", "Default", "Description"), (setting(name, texts[name]) for name in bitnami._NAMES))
    yield from ("", "With the suffix `_FILE`, those variables name a file that holds the value. So do these:")
    yield f"{code(bitnami._CLUSTER_ID, *bitnami._OTHERS_FROM_FILES)}."
    yield from ("", "A variable that the node does not use causes a warning, except for these:")
    yield f"{code(*bitnami._HARMLESS)}."
    yield from _pairs("Same as", bitnami._ALIASES)


def zookeeper() -> Iterator[str]:
    images = (environment._OFFICIAL, environment._BITNAMI, environment._CONFLUENT)
    rows = (
        (code(each.name), code(each.my_id), code(*each.folders), code(*map("=".join, each.defaults.items())))
        for each in images
    )
    yield from table(("Image", "Member id", "Data folders", "Defaults"), rows)
    keys = {
        environment._OFFICIAL.name: environment._OFFICIAL_KEYS,
        environment._BITNAMI.name: environment._BITNAMI_KEYS | environment._BITNAMI_SWITCHES | environment._BITNAMI_TLS,
    }
    merged = {name: key for own in keys.values() for name, key in own.items()}
    cells = (
        (code(name), code(key), code(*(image for image in keys if name in keys[image]))) for name, key in merged.items()
    )
    yield from table(("Variable", "Key of zoo.cfg", "Images"), cells)


def scripts() -> Iterator[str]:
    rows = ((code(parser.prog), " ".join(_support(parser))) for parser in map(_parser, tool.TOOLS))
    yield from table(("Script", "Supported"), rows)


def _parser(name: str) -> argparse.ArgumentParser:
    """Return the parser that prints a tool's help."""
    with mock.patch.object(Parser, "print_help", autospec=True) as print_help, suppress(SystemExit):
        tool.run(argparse.Namespace(name=name, words=["--help"]))
    parser: argparse.ArgumentParser = print_help.call_args.args[0]
    return parser


def _support(parser: argparse.ArgumentParser) -> Iterator[str]:
    """Yield sentences with a parser's commands, its options and its description."""
    actions = [action for action in parser._actions if action.dest != "help" and action.help != argparse.SUPPRESS]
    if commands := [name for action in actions if not action.option_strings for name in action.choices or ()]:
        yield f"Commands: {code(*commands)}."
    yield from (f"Commands: {action.help}." for action in actions if action.nargs == argparse.REMAINDER)
    if options := [action.option_strings[0] for action in actions if action.option_strings]:
        yield f"Options: {code(*options)}."
    if parser.description:
        yield parser.description
