"""ACL users: their passwords, and the commands and channels that they may use. The rule syntax is that of Redis 7.

The additions of Redis 8.8 (the category ``@array``) and Valkey 9.1 (database rules) are also accepted.

A user has a root selector (a set of rules), and may have more selectors in parentheses. A command is allowed if one
selector allows all of it. Key and database rules are stored and shown, although no sentinel command uses a key or a
database. Command rules are listed as they were given, as in Redis 7.2 and later.

Sources: the ACL page on redis.io, and the replies of redis-sentinel 7.0.15.
"""

import copy
import re
from collections.abc import Callable
from hashlib import sha256

from quorate.servers.sentinel.protocol.glob import GlobPattern
from quorate.servers.sentinel.protocol.resp import RespSet, Value
from quorate.servers.sentinel.server.command_table import ALL, CATEGORIES, COMMANDS, Command

DEFAULT = "default"

_SYNTAX = "Syntax error"
_UNKNOWN = "Unknown command or category name in ACL"
_PATTERN_AFTER_WILDCARD = (
    "Adding a pattern after the * pattern (or the '{0}' flag) is not valid and does not have any effect. "
    "Try '{1}' to start with an empty list of {2}"
)
_INVALID_HASH = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
_SPACES = frozenset(" \t\n\r\v\f\0")
_NEWER_CATEGORIES = ("array",)
"""The categories that ACL CAT of Redis 7.0 does not list. They contain no sentinel command."""
_DATABASE_MAX = (1 << 31) - 1


class RuleError(Exception):
    """An ACL rule is invalid. The message is the one that Redis sends."""


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def split_rules(text: str) -> list[str]:
    """Split at ASCII whitespace only. A pattern or password may contain other Unicode spaces."""
    return re.findall(r"\S+", text, re.ASCII)


def password_hash(password: bytes) -> str:
    return sha256(password).hexdigest()


class Selector:
    """One set of rules for commands, keys and channels."""

    def __init__(self, all_channels: bool = False) -> None:
        self.allowed: set[str] = set()
        """The full names of the allowed commands. The set is never iterated, so its order does not matter."""
        self.first_arguments: dict[str, list[str]] = {}
        """The allowed first arguments of commands that are otherwise denied."""
        self.commands = ["-@all"]
        """The command rules, except those that later rules superseded."""
        self.keys: dict[str, str] = {}
        """The access mode of each key pattern: ``RW``, ``R`` or ``W``."""
        self.channels: dict[str, GlobPattern] = {}
        self.databases = ""
        """The rule ``db=…`` or ``resetdbs``. The default, ``alldbs``, is omitted because Redis cannot read it."""
        if all_channels:
            self.apply("allchannels")

    def copy(self) -> Selector:
        other = Selector()
        other.allowed = set(self.allowed)
        other.first_arguments = {name: list(words) for name, words in self.first_arguments.items()}
        other.commands = list(self.commands)
        other.keys = dict(self.keys)
        other.channels = dict(self.channels)
        other.databases = self.databases
        return other

    # ---- Permission checks

    def allows(self, command: Command, first: bytes) -> bool:
        return command.name in self.allowed or first.decode("utf-8", "replace").lower() in self.first_arguments.get(
            command.name, ()
        )

    def denied_channel(self, channels: list[bytes], literally: bool) -> bytes | None:
        """Return the first denied channel, or None.

        If ``literally`` is true, the items of ``channels`` are patterns. A pattern is allowed only if a rule has
        exactly the same text.
        """
        if "*" in self.channels:
            return None
        for channel in channels:
            if not any(
                channel == pattern.text if literally else pattern.matches(channel) for pattern in self.channels.values()
            ):
                return channel
        return None

    # ---- Formatting

    def key_rules(self) -> str:
        return " ".join(f"~{key}" if access == "RW" else f"%{access}~{key}" for key, access in self.keys.items())

    def channel_rules(self) -> str:
        return " ".join(f"&{channel}" for channel in self.channels)

    def __str__(self) -> str:
        channels = self.channel_rules()
        if "*" not in self.channels:
            channels = f"resetchannels {channels}".rstrip()
        return " ".join(filter(None, (self.key_rules(), channels, self.databases, *self.commands)))

    # ---- Rules

    def apply(self, rule: str) -> None:
        word = rule.lower()
        if word in ("allcommands", "+@all", "nocommands", "-@all"):
            everything = word in ("allcommands", "+@all")
            self.allowed = set(ALL) if everything else set()
            self.first_arguments = {}
            self.commands = ["+@all" if everything else "-@all"]
        elif word == "resetkeys":
            self.keys = {}
        elif word in ("allkeys", "~*"):
            self.keys = {"*": "RW"}
        elif word == "resetchannels":
            self.channels = {}
        elif word in ("allchannels", "&*"):
            self.channels = {"*": GlobPattern(b"*")}
        elif word in ("alldbs", "resetdbs"):
            self.databases = "" if word == "alldbs" else word
        elif word.startswith("db="):
            self._databases(word[3:].split(","))
        elif rule[:1] in ("~", "%"):
            self._key(rule)
        elif rule[:1] == "&":
            self._channel(rule[1:])
        elif word[:2] in ("+@", "-@"):
            self._category(word)
        elif word[:1] in ("+", "-"):
            self._command(word)
        elif rule:
            raise RuleError(_SYNTAX)

    def _databases(self, ids: list[str]) -> None:
        if not all(re.fullmatch(r"[+-]?[0-9]{1,100}", one) for one in ids):
            raise RuleError(_SYNTAX)
        numbers = sorted({int(one) for one in ids})
        if numbers[0] < 0 or numbers[-1] > _DATABASE_MAX:
            raise RuleError("The provided database ID is out of range")
        self.databases = "db=" + ",".join(map(str, numbers))

    def _key(self, rule: str) -> None:
        access, _, key = rule[1:].partition("~") if rule[0] == "%" else ("RW", "~", rule[1:])
        marks = set(access.upper())
        if not marks or marks - {"R", "W"}:
            raise RuleError(_SYNTAX)
        if self.keys.get("*") == "RW":
            raise RuleError(_PATTERN_AFTER_WILDCARD.format("allkeys", "resetkeys", "patterns"))
        if _SPACES & set(key):
            raise RuleError(_SYNTAX)
        marks |= set(self.keys.get(key, ""))
        self.keys[key] = "RW" if len(marks) == 2 else marks.pop()

    def _channel(self, channel: str) -> None:
        if "*" in self.channels:
            raise RuleError(_PATTERN_AFTER_WILDCARD.format("allchannels", "resetchannels", "channels"))
        if _SPACES & set(channel):
            raise RuleError(_SYNTAX)
        self.channels[channel] = GlobPattern(_bytes(channel))

    def _category(self, rule: str) -> None:
        category = rule[2:]
        if category not in CATEGORIES and category not in _NEWER_CATEGORIES:
            raise RuleError(_UNKNOWN)
        members = [name for name, command in ALL.items() if category in command.categories]
        for name in members:
            self._set_allowed(name, rule[0] == "+")
        self._record_rule(rule, lambda known: known == category, "@")

    def _command(self, rule: str) -> None:
        name, bar, rest = rule[1:].partition("|")
        command = COMMANDS.get(name)
        if command is None:
            raise RuleError(_UNKNOWN)
        if not bar:
            for one in (command, *command.subcommands.values()):
                self._set_allowed(one.name, rule[0] == "+")
            self._record_rule(rule, lambda known: known.partition("|")[0] == name)
        elif not rest:
            raise RuleError(_SYNTAX)
        elif rule[1:] in ALL:
            self._set_allowed(rule[1:], rule[0] == "+")
            self._record_rule(rule, lambda known: known == rule[1:])
        elif f"{name}|{rest.partition('|')[0]}" in ALL:
            raise RuleError("Allowing first-arg of a subcommand is not supported")
        elif rule[0] == "-" or command.subcommands:
            raise RuleError(_UNKNOWN)
        else:
            words = self.first_arguments.setdefault(name, [])
            if rest not in words:
                words.append(rest)
            self._record_rule(rule, lambda known: known == rule[1:])

    def _set_allowed(self, name: str, on: bool) -> None:
        self.first_arguments.pop(name, None)
        if on:
            self.allowed.add(name)
        else:
            self.allowed.discard(name)

    def _record_rule(self, rule: str, superseded: Callable[[str], bool], kind: str = "") -> None:
        """Append ``rule``, and drop the earlier rules that it supersedes."""
        kept = [
            known
            for known in self.commands[1:]
            if known.startswith("@", 1) != bool(kind) or not superseded(known[1 + len(kind) :])
        ]
        self.commands = [self.commands[0], *kept, rule]


class User:
    """An ACL user."""

    def __init__(self, name: str, all_channels: bool = False) -> None:
        """Create a disabled user. ``all_channels`` is the initial channel permission (acl-pubsub-default)."""
        self.name = name
        self.all_channels = all_channels
        self.enabled = False
        self.no_password = False
        """True if any password is accepted (``nopass``)."""
        self.passwords: dict[str, None] = {}
        """The SHA-256 hashes of the passwords, in hex."""
        self.sanitize = ""
        """The ``sanitize-payload`` or ``skip-sanitize-payload`` flag, if set. It only affects RESTORE."""
        self.selectors = [Selector(all_channels)]
        """The selectors. The first is the root selector, with the rules outside parentheses."""

    def copy(self) -> User:
        other = copy.copy(self)
        other.passwords = dict(self.passwords)
        other.selectors = [selector.copy() for selector in self.selectors]
        return other

    def accepts(self, password: bytes) -> bool:
        return self.enabled and (self.no_password or password_hash(password) in self.passwords)

    # ---- Permission checks

    def denial(self, command: Command, arguments: list[bytes]) -> tuple[str, str] | None:
        """Return ``("command", name)`` or ``("channel", name)`` if the request is denied, or None if it is allowed."""
        first = arguments[0] if arguments else b""
        reason: tuple[str, str] = "command", command.name
        for selector in self.selectors:
            if not selector.allows(command, first):
                continue
            channels = arguments if "subscribe" in command.name else arguments[:1]
            if "pubsub" not in command.flags or "unsubscribe" in command.name:
                return None
            denied = selector.denied_channel(channels, command.name == "psubscribe")
            if denied is None:
                return None
            reason = "channel", denied.decode("utf-8", "surrogateescape")
        return reason

    def may_subscribe(self, channels: list[bytes], patterns: list[bytes]) -> bool:
        return any(
            selector.denied_channel(channels, False) is None and selector.denied_channel(patterns, True) is None
            for selector in self.selectors
        )

    # ---- Formatting

    def flags(self) -> list[str]:
        return [
            "on" if self.enabled else "off",
            *(["nopass"] if self.no_password else []),
            *([self.sanitize] if self.sanitize else []),
        ]

    def rules(self) -> list[str]:
        """Return all rules in the syntax of ACL SETUSER and the configuration file."""
        main, *others = self.selectors
        passwords = [f"#{one}" for one in self.passwords]
        return split_rules(" ".join([*self.flags(), *passwords, str(main), *(f"({one})" for one in others)]))

    def __str__(self) -> str:
        return f"user {self.name} {' '.join(self.rules())}"

    def describe(self) -> dict[Value, Value]:
        """Return the reply to ACL GETUSER."""
        main, *others = self.selectors
        return {
            b"flags": RespSet(flag.encode() for flag in self.flags()),
            b"passwords": [one.encode() for one in self.passwords],
            **_describe_selector(main),
            b"selectors": [_describe_selector(other) for other in others],
        }

    # ---- Rules

    def apply(self, rule: str) -> None:
        word = rule.lower()
        if word in ("on", "off"):
            self.enabled = word == "on"
        elif word == "nopass":
            self.no_password = True
            self.passwords = {}
        elif word == "resetpass":
            self.no_password = False
            self.passwords = {}
        elif word in ("sanitize-payload", "skip-sanitize-payload"):
            self.sanitize = word
        elif word == "clearselectors":
            del self.selectors[1:]
        elif word == "reset":
            self.enabled = self.no_password = False
            self.passwords = {}
            self.sanitize = "sanitize-payload"
            self.selectors = [Selector(self.all_channels)]
        elif rule[:1] in (">", "#", "<", "!"):
            self._password(rule)
        elif rule[:1] == "(":
            selector = Selector(self.all_channels)
            for inner in split_rules(rule[1:-1]):
                selector.apply(inner)
            self.selectors.append(selector)
        else:
            self.selectors[0].apply(rule)

    def _password(self, rule: str) -> None:
        hashed = rule[1:] if rule[0] in "#!" else password_hash(_bytes(rule[1:]))
        if len(hashed) != 64 or set(hashed) - set("0123456789abcdef"):
            raise RuleError(_INVALID_HASH)
        if rule[0] in ">#":
            self.passwords[hashed] = None
            self.no_password = False
        elif hashed in self.passwords:
            del self.passwords[hashed]
        else:
            raise RuleError("The password you are trying to remove from the user does not exist")


def _describe_selector(selector: Selector) -> dict[Value, Value]:
    described: dict[Value, Value] = {
        b"commands": _bytes(" ".join(selector.commands)),
        b"keys": _bytes(selector.key_rules()),
        b"channels": _bytes(selector.channel_rules()),
    }
    if selector.databases:
        described[b"databases"] = _bytes(selector.databases.removeprefix("resetdbs"))
    return described


def merge_selectors(rules: list[str]) -> list[str]:
    """Rejoin the selectors in parentheses that were split at spaces."""
    merged: list[str] = []
    opened = ""
    for rule in rules:
        if opened:
            merged[-1] += " " + rule
        else:
            merged.append(rule)
            opened = rule if rule.startswith("(") else ""
        if opened and rule.endswith(")"):
            opened = ""
    if opened:
        raise RuleError(f"Unmatched parenthesis in acl selector starting at '{opened}'.")
    return merged
