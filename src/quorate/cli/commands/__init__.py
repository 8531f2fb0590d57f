"""The table of subcommands and their dispatch. A subcommand is imported only when it runs, to keep start-up fast.

To add a command, write a module that is named after the command and implements ``Command``, and add an entry to
``_GROUPS``. The help, the shell completion and the suggestions for typos are derived from that module and that entry.
"""

import argparse
import os
import re
import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Any, NoReturn, Protocol

from quorate import __version__, builds
from quorate.common.extras import require_servers
from quorate.errors import UsageError

_GROUPS: dict[str, dict[str, tuple[str, ...]]] = {
    "learn and test": {
        "demo": ("watch a consistency mechanism work, and survive a fault", "demo", "demo --lang zh"),
        "run": (
            "run a command, such as your tests, with a cluster of its own",
            "run --topic orders:3 -- go test ./...",
            "run --services zookeeper --nodes 1 -- npm test",
        ),
        "explore": (
            "search an application for consistency bugs, with faults and races",
            "explore --init shop.toml",
            "explore shop.toml --budget 5m --html faults.html",
        ),
    },
    "local cluster": {
        "up": (
            "start and supervise a local cluster of all services",
            "up --detach",
            "up --services kafka=1,zookeeper=1 --standard-ports",
            "up --services kafka --set kafka.num.partitions=6",
        ),
        "down": ("stop the local cluster", "down"),
        "logs": ("show the logs of the local cluster", "logs kafka --follow", "logs zookeeper/2 --tail 20"),
        "ui": ("serve the web console", "ui", "ui --kafka broker1:9092 --zookeeper zk1:2181"),
        "fault": (
            "inject faults into the members of `quorate up`, for tests",
            "fault kill zookeeper/leader",
            "fault cut zookeeper/follower",
            "fault heal",
        ),
    },
    "data": {
        "topic": (
            "manage Kafka topics, and produce and consume records",
            "topic list",
            "topic create orders --partitions 3",
            "topic describe orders",
            "topic alter orders --partitions 6 --config retention.ms=3600000",
            "topic alter orders --delete-config retention.ms",
            "topic produce orders apples --key alice",
            "topic consume orders --last 10 --follow",
            "topic delete orders --if-exists",
        ),
        "group": (
            "show Kafka's consumer groups and their lag, and reset their offsets",
            "group list",
            "group describe billing",
            "group reset billing --to-earliest --dry-run",
            "group reset billing --topic orders --to-time 2h",
            "group reset billing --topic orders:0,1 --shift-by -10",
            "group delete billing",
        ),
        "znode": (
            "list, read, write and watch the znodes of ZooKeeper",
            "znode list / --recursive",
            "znode create /jobs/job- --parents --sequential",
            "znode set /app/mode debug --create",
            "znode get /app/mode",
            "znode describe /app/mode",
            "znode watch /app --recursive",
            "znode delete /app --recursive",
        ),
        "kv": (
            "read, write and watch the key-value store",
            "kv set app/mode debug",
            "kv get app/mode",
            "kv list app/",
            "kv watch app/",
            "kv delete app/mode --revision 1",
        ),
        "registry": (
            "register, look up and watch services",
            "registry register web --port 80 --http http://10.0.0.5/health",
            "registry list",
            "registry describe web --healthy",
            "registry watch web --run ./reload-proxy.sh",
            "registry deregister web-80",
        ),
        "lock": ("run a command while holding a lock", "lock --wait 30s nightly-report ./report.sh --all"),
    },
    "servers": {
        "zookeeper": ("run one ZooKeeper member from its zoo.cfg", "zookeeper zoo.cfg"),
        "kafka": (
            "run one Kafka node from its server.properties",
            "kafka server.properties --override num.partitions=6",
        ),
        "sentinel": ("run one Redis sentinel from its sentinel.conf", "sentinel sentinel.conf --port 26380"),
        "consul": (
            "run one Consul agent from its flags and configuration files",
            "consul agent -config-dir /etc/consul.d",
        ),
        "eureka": (
            "run one Eureka server from its application.yml",
            "eureka application.yml --spring.profiles.active=peer1",
        ),
        "serve": ("run one member of the key-value store from its node.toml", "serve node.toml"),
    },
    "operations": {
        "status": ("show the health and role of each member", "status", "status zk1:2181 zk2:2181 --wait 30"),
        "format": (
            "prepare an empty data directory, for a new cluster or to join one",
            "format kv node.toml --new-cluster",
            "format kv node.toml --join",
            "format kafka server.properties --new-cluster",
        ),
        "member": (
            "list and change the members of a key-value store or a ZooKeeper ensemble",
            "member list --file node.toml",
            "member add 4 --zookeeper --address zk1:2181 --peer zk4:2888:3888 --client zk4:2181",
            "member remove 3 --file node.toml",
            "member move node.toml",
        ),
        "txn": (
            "list and resolve in-doubt transactions",
            "txn list --config txn.toml",
            "txn describe TRANSACTION --config txn.toml",
            "txn resolve TRANSACTION --config txn.toml --abort --reason 'its host is gone'",
            "txn doctor --config txn.toml",
        ),
        "outbox": (
            "publish the events of a transactional outbox to Kafka, and show its backlog",
            "outbox ddl postgresql",
            "outbox relay --database postgresql://localhost/shop --bootstrap-server localhost:9092",
            "outbox status --database postgresql://localhost/shop",
            "outbox discard ID",
        ),
        "backup": (
            "back up a running ZooKeeper ensemble or key-value store",
            "backup zookeeper zoo.cfg monday",
            "backup kv node.toml monday",
        ),
        "restore": (
            "restore a member of a new ensemble or store, or a Kafka controller",
            "restore zookeeper zoo.cfg monday",
            "restore kv node.toml monday",
            "restore kafka-controller server.properties --from broker2 broker3",
        ),
        "rejoin": (
            "set aside a stopped node's history if it conflicts with its cluster's",
            "rejoin zookeeper zoo.cfg",
        ),
        "unit": ("print a systemd unit for a server", "unit zookeeper /etc/zookeeper/zoo.cfg --user zookeeper"),
        "tool": (
            "run a script from Kafka's or ZooKeeper's Docker images, without Java",
            "tool kafka-topics --bootstrap-server kafka:9092 --list",
            "tool cub kafka-ready -b kafka:9092 1 60",
        ),
        "completion": ("print the completion script for bash, zsh or fish", "completion bash"),
    },
}
"""The commands, grouped by their heading in the help. Each has its purpose, and then its examples."""
COMMANDS = {name: entry for group in _GROUPS.values() for name, entry in group.items()}

_DESCRIPTION = """\
Quorate helps you understand, find and fix consistency bugs, such as lost updates
and duplicate events. It runs your application against local servers, injects
faults and concurrent requests, and reports the data that ends up wrong.
"""
_FIRST_EXAMPLES = (
    "demo",
    "run -- pytest",
    "explore --init shop.toml",
    "explore shop.toml",
    "up --detach",
    "status",
)
_WITHOUT_SERVERS = ("completion", "outbox", "txn")
"""The commands that run without the servers' packages, because applications use them with the libraries."""
_WORD = r"\w+"


class Command(Protocol):
    """The interface of a subcommand's module."""

    def add_arguments(self, parser: argparse.ArgumentParser) -> None: ...

    def run(self, arguments: argparse.Namespace) -> int: ...


class _Parser(argparse.ArgumentParser):
    """A parser whose errors are one sentence with a suggestion, and whose help ends with its examples."""

    _words: Sequence[str] = ()

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Reject unknown arguments here, because an outer parser does not know a subcommand's options."""
        self._words = args
        self._check_order(args[0].partition("=")[0] if args else "")
        arguments, unknown = super().parse_known_args(args, namespace)
        if self.get_default("properties") is not None:
            # A command with this default takes any of Spring Boot's properties.
            arguments.properties = [word for word in unknown if re.match(r"--[\w-]+\.[^=]+=", word)]
            unknown = [word for word in unknown if word not in arguments.properties]
        if unknown == list(args) == ["help"]:
            self._help()
        if unknown:
            hint = self._option_hint(unknown) or self._value_hint(unknown[0]) or self._example()
            self._fail(f"unrecognized arguments: {' '.join(unknown)}{hint}")
        return arguments, unknown

    def error(self, message: str) -> NoReturn:
        # Look for a mistyped option, because argparse reports the missing option before it reports the typo.
        if "required" in message:
            message += self._option_hint(self._words) or self._example()
        elif match := re.fullmatch(r"argument (?:\S+/)?(\S+): expected one argument", message):
            message = f"{match[1]} needs a value, expected {self._form(self._option_string_actions[match[1]])}"
        self._fail(message)

    def _check_order(self, first: str) -> None:
        """Reject an option that belongs to an action but is written before that action.

        argparse would otherwise mistake the option's value for the name of the action.
        """
        for nested in self._get_positional_actions():
            if isinstance(nested, argparse._SubParsersAction) and first not in self._option_string_actions:
                known = {option for action in nested.choices.values() for option in action._option_string_actions}
                if first in known:
                    self._fail(f"{first} must follow the action, expected {self.prog} {self._form(nested)} {first}")

    def _help(self) -> NoReturn:
        self.print_help()
        self.exit()

    def _fail(self, message: str) -> NoReturn:
        raise UsageError(f"{message} (see {self.prog} --help)")

    def _option_hint(self, words: Sequence[str]) -> str:
        from quorate.cli.suggestions import hint

        known = self._option_string_actions
        for word in words[: words.index("--")] if "--" in words else words:
            name = word.partition("=")[0]
            unknown = name.startswith("-") and not any(option.startswith(name) for option in known)
            if unknown and (suggestion := hint(name, known)):
                return suggestion
        return ""

    def _value_hint(self, word: str) -> str:
        """Return an option's expected form if ``word`` seems to be a part of its value, as in ``--port kafka 9092``."""
        at = self._words.index(word) if word in self._words else 0
        action = self._option_string_actions.get(self._words[at - 2]) if at > 1 and word[:1] != "-" else None
        return f"; expected {self._form(action)}" if action and re.search("[=,:]", str(action.metavar or "")) else ""

    def _form(self, action: argparse.Action) -> str:
        """Return how an argument is written, such as ``--port NAME=PORT``."""
        value = action.metavar or "|".join(map(str, action.choices or ())) or action.dest.upper()
        return " ".join([*action.option_strings[-1:], str(value)])

    def _example(self) -> str:
        """Return the example that has most in common with the typed words, or else the positional arguments."""
        typed = set(re.findall(_WORD, " ".join(self._words)))
        if examples := self._examples():
            return f"; for example: quorate {max(examples, key=lambda one: len(typed & {*re.findall(_WORD, one)}))}"
        forms = [
            f"[{self._form(action)}]" if action.nargs in ("?", "*") else self._form(action)
            for action in self._get_positional_actions()
        ]
        return f"; expected {' '.join([self.prog, *forms])}"

    def _examples(self) -> list[str]:
        _, *path = self.prog.split()
        return [example for example in COMMANDS[path[0]][1:] if example.split()[: len(path)] == path]

    def _get_value(self, action: argparse.Action, text: str) -> Any:
        try:
            return super()._get_value(action, text)
        except argparse.ArgumentError:
            if action.type not in (int, float):
                raise
            number = "a whole number" if action.type is int else "a number"
            unit = " without a unit" if text[:1].isdigit() and text[-1:].isalpha() else ""
            self._fail(f"invalid value {text!r}, expected {self._form(action)} as {number}{unit}")

    def _check_value(self, action: argparse.Action, value: Any) -> None:
        if action.choices is not None and isinstance(value, str) and value not in action.choices:
            from quorate.cli.suggestions import hint

            if value == "help" and not action.option_strings:
                self._help()
            if suggestion := hint(value, [str(choice) for choice in action.choices]):
                self._fail(f"invalid choice: {value!r}{suggestion}")
        super()._check_value(action, value)

    def format_help(self, formatter: argparse.HelpFormatter | None = None) -> str:
        examples = _section("examples", [f"quorate {example}" for example in self._examples()])
        return super().format_help(formatter) + examples


class _RootParser(_Parser):
    """The parser of a command line that does not start with a command."""

    def _examples(self) -> list[str]:
        return list(_FIRST_EXAMPLES)

    def format_help(self, formatter: argparse.HelpFormatter | None = None) -> str:
        width = max(map(len, COMMANDS))
        groups = [
            _section(heading, [f"{name:{width}}  {purpose}" for name, (purpose, *_) in group.items()])
            for heading, group in _GROUPS.items()
        ]
        return (
            f"usage: quorate [--help] [--version] COMMAND ...\n\n{_DESCRIPTION}"
            + "".join(groups)
            + _section("examples", [f"quorate {example}" for example in self._examples()])
            + "\nSee `quorate COMMAND --help` for a command's options and examples.\n"
        )


def _section(heading: str, lines: Sequence[str]) -> str:
    return f"\n{heading}:\n" + "".join(f"  {line}\n" for line in lines) if lines else ""


class _Version(argparse.Action):
    """Prints the version. Unlike argparse's action, it finds out the build only if the option is used."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object, **__: object) -> NoReturn:
        sys.stdout.write(f"quorate {__version__} ({builds.running()} build)\n")
        parser.exit()


def root_parser() -> argparse.ArgumentParser:
    """Return the parser that knows only the names of the commands."""
    parser = _RootParser("quorate")
    parser.add_argument("--version", action=_Version, nargs=0, dest=argparse.SUPPRESS, help="show version and build")
    parser.add_argument("command", metavar="COMMAND", choices=COMMANDS)
    parser.add_argument("words", nargs=argparse.REMAINDER).required = False
    return parser


def parser_of(name: str) -> argparse.ArgumentParser:
    """Import a command, and return the parser of the arguments that follow its name."""
    purpose = COMMANDS[name][0]
    parser = _Parser(f"quorate {name}", description=purpose[0].upper() + purpose[1:] + ".")
    _load(name).add_arguments(parser)
    return parser


def dispatch(words: Sequence[str]) -> int:
    """Parse the arguments, run the subcommand, and return its exit status."""
    name, *rest = words or [""]
    if name == "help" and rest:
        if rest[0] == "version":
            root_parser().parse_args(["--help"])
        elif rest[0] not in COMMANDS:
            root_parser().parse_args(rest)
        else:
            # Parse the arguments, but never run the command. A command such as `run` treats --help as an argument of
            # the program that it runs, so parsing may return without printing the help.
            (parser := parser_of(rest[0])).parse_args([*rest[1:], "--help"])
            parser.print_help()
            return 0
    if name not in COMMANDS:
        root_parser().parse_args(["--version"] if name == "version" else words)
        raise UsageError("the command must be the first argument (see quorate --help)")
    if name in _GROUPS["servers"] and rest == ["start"] and not os.path.exists("start"):
        raise UsageError(f"`quorate up` starts a local cluster; to run one server, use quorate {COMMANDS[name][1]}")
    return _load(name).run(parser_of(name).parse_args(rest))


def _load(name: str) -> Command:
    if name not in _WITHOUT_SERVERS:
        require_servers(f"the command {name}")
    module: Command = import_module(f"{__name__}.{name}")
    return module
