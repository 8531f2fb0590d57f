"""The help, its examples, the names of actions, and the suggestions after a typo."""

import argparse
import pkgutil
import shlex
from collections.abc import Iterator
from contextlib import suppress

import pytest
from tests.support.commands import Commands

from quorate.cli import commands
from quorate.cli.main import main
from quorate.cli.suggestions import SYNONYMS

pytestmark = pytest.mark.slow


def help_of(capsys: pytest.CaptureFixture[str], *words: str) -> str:
    with pytest.raises(SystemExit) as ended:
        main([*words, "--help"])
    assert ended.value.code == 0
    return capsys.readouterr().out


def examples_in(text: str) -> list[list[str]]:
    lines = text.partition("\nexamples:\n")[2].partition("\n\n")[0].splitlines()
    return [shlex.split(line)[1:] for line in lines]


def actions_of(parser: argparse.ArgumentParser) -> Iterator[str]:
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            yield from action.choices


def test_help_starts_with_the_purpose_and_the_main_commands(capsys: pytest.CaptureFixture[str]) -> None:
    _, description, first_group, *_ = help_of(capsys).split("\n\n")
    assert "consistency bugs" in description
    assert [line.split()[0] for line in first_group.splitlines()[1:]] == ["demo", "run", "explore"]


def test_help_lists_every_module_under_a_heading(capsys: pytest.CaptureFixture[str]) -> None:
    text = help_of(capsys)
    modules = {module.name for module in pkgutil.iter_modules(commands.__path__)}
    assert modules == commands.COMMANDS.keys()
    assert all(f"\n  {name} " in text for name in modules)
    assert text.index("\ndata:\n") < text.index("\n  topic ") < text.index("\nservers:\n")
    assert ["status"] in examples_in(text)
    for name, *words in examples_in(text):
        commands.parser_of(name).parse_args(words)


@pytest.mark.parametrize("name", commands.COMMANDS)
def test_every_command_has_examples_that_parse(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    examples, parser = examples_in(help_of(capsys, name)), commands.parser_of(name)
    assert {example[0] for example in examples} == {name}
    assert len(examples) == len(commands.COMMANDS[name]) - 1
    for example in examples:
        parser.parse_args(example[1:])
    for action in actions_of(parser):
        assert examples_in(help_of(capsys, name, action)) == [each for each in examples if each[1:2] == [action]]


@pytest.mark.parametrize("name", commands.COMMANDS)
def test_actions_use_the_shared_verbs(name: str) -> None:
    assert not set(actions_of(commands.parser_of(name))) & {word for words in SYNONYMS.values() for word in words}


@pytest.mark.parametrize(
    ("line", "suggestion", "where"),
    [
        ("topci list", "topic", "quorate"),
        ("topics", "topic", "quorate"),
        ("start", "up", "quorate"),
        ("stop", "down", "quorate"),
        ("consume orders", "topic consume", "quorate"),
        ("fault partition kafka/1", "cut", "quorate fault"),
        ("up -p 9092", "--port", "quorate up"),
        ("--verison", "--version", "quorate"),
        ("topic lsit", "list", "quorate topic"),
        ("kv gte key", "get", "quorate kv"),
        ("kv put key value", "set", "quorate kv"),
        ("txn show x", "describe", "quorate txn"),
        ("consul agnet", "agent", "quorate consul"),
        ("up --detatch", "--detach", "quorate up"),
        ("topic create t --partitoins=3", "--partitions", "quorate topic create"),
        ("topic list -json", "--json", "quorate topic list"),
        ("topic produce t --compression zsdt", "zstd", "quorate topic produce"),
        ("group reset g --dry --to-erliest", "--to-earliest", "quorate group reset"),
    ],
)
def test_typo_gets_a_suggestion(line: str, suggestion: str, where: str) -> None:
    assert Commands().error(*line.split(), status=2).endswith(f"; did you mean {suggestion!r}? (see {where} --help)")


@pytest.mark.parametrize(
    ("line", "same"),
    [
        ("help", "--help"),
        ("help version", "--help"),
        ("help topic create", "topic create --help"),
        ("help run true", "run --help"),
        ("topic help", "topic --help"),
        ("down help", "down --help"),
        ("version", "--version"),
    ],
)
def test_help_and_version_are_also_words(line: str, same: str, capsys: pytest.CaptureFixture[str]) -> None:
    def output(words: str) -> str:
        with suppress(SystemExit):
            assert main(words.split()) == 0
        return capsys.readouterr().out

    assert output(line) == output(same) != ""


@pytest.mark.parametrize(
    ("line", "form"),
    [
        ("run --set num.partitions=3 true", "such as --set kafka.num.partitions=VALUE"),
        ("run --set kafak.num.partitions=3 true", "did you mean 'kafka'?"),
        ("run --port 9092 true", "such as --port kafka=9092"),
        ("run --services kafka,zookeeper --port 2181:2181 true", "such as --port zookeeper=2181"),
        ("run --port kafka true", "such as --port kafka=9092"),
        ("run --services kafka:3 true", "--services kafka=3,zookeeper"),
        ("run --upstream localhost:9092 true", "--upstream kafka=localhost:9092"),
        ("run --topic orders 3 -- true", "--topic orders:3 -- COMMAND"),
        ("up --port kafka 9092", "expected --port NAME=PORT"),
        ("up kafka", "for example: quorate up --services kafka"),
        ("up --timeout 30s", "expected --timeout SECONDS as a number without a unit"),
        ("up --data-dir", "expected --data-dir DIR"),
        ("topic --data-dir D list", "--data-dir must follow the action, expected quorate topic ACTION --data-dir"),
        ("kv --json get key", "--json must follow the action"),
        ("topic create orders 3", "for example: quorate topic create orders --partitions 3"),
        ("fault wait", "expected quorate fault wait ID"),
        ("kafka start", "`quorate up` starts a local cluster"),
    ],
)
def test_a_usage_error_shows_the_right_form(line: str, form: str) -> None:
    assert form in Commands().error(*line.split(), status=2)


@pytest.mark.parametrize(
    "line", ["", "xyzzy", "topic xyzzy", "topic list --xyzzy", "topic list extra", "group reset g --dry", "-- topic"]
)
def test_other_errors_get_no_suggestion(line: str) -> None:
    assert "did you mean" not in Commands().error(*line.split(), status=2)


@pytest.mark.parametrize("name", commands.COMMANDS)
def test_options_may_follow_the_action(name: str) -> None:
    parser = commands.parser_of(name)
    for nested in parser._actions:
        if isinstance(nested, argparse._SubParsersAction):
            for action in nested.choices.values():
                assert parser._option_string_actions.keys() <= action._option_string_actions.keys(), action.prog


@pytest.mark.parametrize("line", ["--data-dir D kill kv/1", "kill --data-dir D kv/1", "kill kv/1 --data-dir D"])
def test_fault_takes_the_data_folder_anywhere(line: str) -> None:
    assert commands.parser_of("fault").parse_args(line.split()).data_dir == "D"
