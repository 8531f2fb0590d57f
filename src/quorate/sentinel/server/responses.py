"""What a command gives back: a value, several, or a promise of one."""

from collections.abc import Callable

from quorate.sentinel.protocol.resp import ReplyError, Value


class DeferredReply:
    """The answer of a command that has to wait: call it once, with the value."""

    __slots__ = ("_then", "done", "value")

    def __init__(self) -> None:
        self.done = False
        self.value: Value = None
        self._then: Callable[[Value], None] | None = None

    def __call__(self, value: Value) -> None:
        assert not self.done, "a request was answered twice"
        self.done = True
        self.value = value
        if self._then is not None:
            self._then(value)

    def outcome(self, error: str) -> None:
        """The answer is OK, unless there is an error."""
        self(error_reply(error) if error else "OK")

    def then(self, callback: Callable[[Value], None]) -> None:
        self._then = callback


class MultipleReplies(list[Value]):
    """Answers that are sent one after the other, even to a client that wants none (CLIENT REPLY OFF); possibly none."""


CommandResult = Value | DeferredReply | MultipleReplies


def error_reply(text: str) -> ReplyError:
    """An error reply; ``ERR`` is put before a text that has no code of its own (a first word in capitals)."""
    code = text.partition(" ")[0]
    return ReplyError(text if code.isalpha() and code.isupper() and len(code) > 1 else "ERR " + text)


def subcommand_error(request: list[bytes]) -> ReplyError:
    """A subcommand got more arguments than it has a use for."""
    container, subcommand = (word.decode("utf-8", "surrogateescape") for word in request[:2])
    return ReplyError(
        f"ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {container.upper()} HELP."
    )


SYNTAX_ERROR = ReplyError("ERR syntax error")
INTERNAL_ERROR = ReplyError("ERR internal error, see the sentinel's log")
NOT_AN_INTEGER = ReplyError("ERR value is not an integer or out of range")

REPLIES_ON, REPLIES_SKIP, REPLIES_OFF = range(3)
"""CLIENT REPLY: all answers, all but the next one, none."""
