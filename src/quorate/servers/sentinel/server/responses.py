"""The results of command handlers: one reply, several replies or a deferred reply."""

from collections.abc import Callable

from quorate.servers.sentinel.protocol.resp import ReplyError, Value


class DeferredReply:
    """The reply of a command that must wait. Call it once, with the value."""

    def __init__(self) -> None:
        self.done = False
        self.value: Value = None
        self._then: Callable[[Value], None] | None = None

    def __call__(self, value: Value) -> None:
        assert not self.done, "a request got two replies"
        self.done = True
        self.value = value
        if self._then is not None:
            self._then(value)

    def outcome(self, error: ReplyError | None) -> None:
        """Reply with OK, or with ``error`` if there is one. This is a ``Completion``."""
        self("OK" if error is None else error)

    def then(self, callback: Callable[[Value], None]) -> None:
        self._then = callback


class MultipleReplies(list[Value]):
    """Zero or more replies that are sent in order, even after CLIENT REPLY OFF."""


CommandResult = Value | DeferredReply | MultipleReplies


def subcommand_error(request: list[bytes]) -> ReplyError:
    """Return the error for a subcommand with too many arguments."""
    container, subcommand = (word.decode("utf-8", "surrogateescape") for word in request[:2])
    return ReplyError(
        f"ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {container.upper()} HELP."
    )


SYNTAX_ERROR = ReplyError("ERR syntax error")
INTERNAL_ERROR = ReplyError("ERR internal error, see the sentinel's log")
NOT_AN_INTEGER = ReplyError("ERR value is not an integer or out of range")

REPLIES_ON, REPLIES_SKIP, REPLIES_OFF = range(3)
"""The modes of CLIENT REPLY: send all replies, skip the next one, or send none."""
