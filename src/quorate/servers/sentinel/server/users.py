"""A sentinel's ACL users, their sources (the configuration or an ACL file), and the ACL log."""

from collections import deque

from quorate.common.time_units import MILLISECOND, MINUTE
from quorate.errors import ConfigError
from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.protocol.resp import Value
from quorate.servers.sentinel.server.acl import DEFAULT, RuleError, User, merge_selectors, password_hash, split_rules

ACL_LOG_GROUPING = 1 * MINUTE
"""The time within which equal denials are grouped into one log entry."""
_LOGGED_NAME_MAX = 1024
"""The length at which the log truncates user and channel names, because even unauthorized clients choose them."""


class AclLogEntry:
    """One entry of ACL LOG."""

    def __init__(self, reason: str, target: str, username: str, client: str, now: int) -> None:
        self.key = reason, target[:_LOGGED_NAME_MAX], username[:_LOGGED_NAME_MAX]
        self.client = client
        """The client's line in CLIENT LIST."""
        self.created = now
        self.count = 1

    def describe(self, now: int) -> dict[Value, Value]:
        reason, target, username = self.key
        return {
            b"count": self.count,
            b"reason": reason.encode(),
            b"context": b"toplevel",
            b"object": target.encode("utf-8", "surrogateescape"),
            b"username": username.encode("utf-8", "surrogateescape"),
            b"age-seconds": (now - self.created) // MILLISECOND / 1000,
            b"client-info": self.client.encode("utf-8", "surrogateescape"),
        }


class Users:
    """The users by name. The user ``default`` always exists, and new clients start as that user."""

    def __init__(self, config: SentinelConfig) -> None:
        """Create the users of the configuration. Call ``load`` for an ACL file before the first client connects.

        Raises:
            ConfigError: A rule in the configuration is invalid.
        """
        self._config = config
        self.acl_log: deque[AclLogEntry] = deque()
        """The entries of ACL LOG, newest first."""
        default = User(DEFAULT)
        for rule in ("on", "nopass", "allkeys", "allchannels", "allcommands"):
            default.apply(rule)
        if config.requirepass:
            default.apply(">" + config.requirepass)
        self.by_name = {DEFAULT: default}
        for name, rules in config.users.items():
            try:
                self.by_name[name] = self._build(name, rules)
            except RuleError as error:
                raise ConfigError(f"user {name}: {error}") from None

    def _build(self, name: str, rules: list[str]) -> User:
        user = self._new(name)
        for rule in merge_selectors(rules):
            user.apply(rule)
        return user

    def _new(self, name: str) -> User:
        return User(name, self._config.acl_pubsub_default == "allchannels")

    def sorted(self) -> list[User]:
        return [
            self.by_name[name]
            for name in sorted(self.by_name, key=lambda name: name.encode("utf-8", "surrogateescape"))
        ]

    @property
    def open(self) -> bool:
        """True if clients do not have to authenticate."""
        default = self.by_name[DEFAULT]
        return default.enabled and default.no_password

    def authenticate(self, name: str, password: bytes) -> User | None:
        user = self.by_name.get(name)
        if user is None:
            password_hash(password)  # Rejecting an unknown user must take as long as rejecting a wrong password.
            return None
        return user if user.accepts(password) else None

    # ---- Changes

    def change(self, name: str, rules: list[str]) -> User:
        """Apply all rules or none. Raise RuleError, with the text of the reply, if one is invalid."""
        known = self.by_name.get(name)
        user = self._new(name) if known is None else known.copy()
        for rule in merge_selectors(rules):
            try:
                user.apply(rule)
            except RuleError as error:
                raise RuleError(f"Error in ACL SETUSER modifier '{rule}': {error}") from None
        self.by_name[name] = user
        self._update_config()
        return user

    def remove(self, name: str) -> bool:
        removed = self.by_name.pop(name, None) is not None
        self._update_config()
        return removed

    def _update_config(self) -> None:
        """Copy the users into the configuration for its next save, unless they are in an ACL file."""
        if not self._config.aclfile:
            self._config.users = {user.name: user.rules() for user in self.sorted()}

    # ---- ACL file

    def text(self) -> str:
        return "".join(f"{user}\n" for user in self.sorted())

    def load(self, text: str) -> None:
        """Replace all users with those of an ACL file. If lines are invalid, change nothing and raise RuleError."""
        users: dict[str, User] = {}
        errors = []
        for number, line in enumerate(text.split("\n"), 1):
            words = split_rules(line)
            where = f"{self._config.aclfile}:{number}"
            if not words or words[0].startswith("#"):  # Redis 8.8 allows comments.
                continue
            if words[0] != "user" or len(words) < 2:
                errors.append(f"{where} should start with user keyword followed by the username")
            elif words[1] in users:
                errors.append(f"WARNING: Duplicate user '{words[1]}' found on line {number}")
            else:
                try:
                    users[words[1]] = self._build(words[1], words[2:])
                except RuleError as error:
                    errors.append(f"{where}: {error}")
        if errors:
            errors.append("WARNING: ACL errors detected, no change to the previously active ACL rules was performed")
            raise RuleError(". ".join(errors))
        self.by_name = {DEFAULT: self.by_name[DEFAULT], **users}

    # ---- ACL log

    def log_denial(self, reason: str, target: str, username: str, client: str, now: int) -> None:
        entry = AclLogEntry(reason, target, username, client, now)
        for known in self.acl_log:
            if known.key == entry.key and now - known.created <= ACL_LOG_GROUPING:
                entry.count += known.count
                self.acl_log.remove(known)
                break
        self.acl_log.appendleft(entry)
        while len(self.acl_log) > self._config.acllog_max_len:
            self.acl_log.pop()
