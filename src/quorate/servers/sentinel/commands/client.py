"""The handlers of CLIENT, which name, configure, list and close connections."""

from collections.abc import Callable

from quorate.common.address import join_host_port
from quorate.servers.sentinel.commands import tracking
from quorate.servers.sentinel.commands.replies import client_line
from quorate.servers.sentinel.protocol.resp import ReplyError, Value, Verbatim, parse_integer, to_text
from quorate.servers.sentinel.server.command_table import COMMANDS
from quorate.servers.sentinel.server.connection import Client
from quorate.servers.sentinel.server.responses import (
    NOT_AN_INTEGER,
    REPLIES_OFF,
    REPLIES_ON,
    REPLIES_SKIP,
    SYNTAX_ERROR,
    CommandResult,
    MultipleReplies,
    subcommand_error,
)

Filter = Callable[[Client], bool]


def _lines(found: list[Client]) -> CommandResult:
    return Verbatim("".join(client_line(client) + "\n" for client in found).encode("utf-8", "surrogateescape"))


def _printable(text: bytes) -> bool:
    return all(0x21 <= byte <= 0x7E for byte in text)


# ---- This connection


def get_id(client: Client, arguments: list[bytes]) -> CommandResult:
    return client.id


def get_name(client: Client, arguments: list[bytes]) -> CommandResult:
    return client.name or None


def set_name(client: Client, arguments: list[bytes]) -> CommandResult:
    if not _printable(arguments[0]):
        return ReplyError("ERR Client names cannot contain spaces, newlines or special characters.")
    client.name = arguments[0]
    return "OK"


def set_info(client: Client, arguments: list[bytes]) -> CommandResult:
    attribute = arguments[0].lower()
    if attribute not in (b"lib-name", b"lib-ver"):
        return ReplyError(f"ERR Unrecognized option '{to_text(arguments[0])}'")
    if not _printable(arguments[1]):
        return ReplyError(f"ERR {to_text(attribute)} cannot contain spaces, newlines or special characters.")
    client.library[attribute] = arguments[1]
    return "OK"


def get_info(client: Client, arguments: list[bytes]) -> CommandResult:
    return _lines([client])


def set_replies(client: Client, arguments: list[bytes]) -> CommandResult:
    choice = arguments[0].lower()
    if choice == b"on":
        client.replies = REPLIES_ON
        return "OK"
    if choice == b"off":
        client.replies = REPLIES_OFF
    elif choice == b"skip":
        if client.replies != REPLIES_OFF:
            client.replies = REPLIES_SKIP
    else:
        return SYNTAX_ERROR
    return MultipleReplies()


def no_evict(client: Client, arguments: list[bytes]) -> CommandResult:
    choice = arguments[0].lower()
    if choice not in (b"on", b"off"):
        return SYNTAX_ERROR
    client.no_evict = choice == b"on"
    return "OK"


# ---- Other connections


def _kind(client: Client) -> str:
    return "pubsub" if client.channels or client.patterns else "normal"


def _of_kind(word: bytes) -> Filter | ReplyError:
    kind = to_text(word).lower()
    if kind not in ("normal", "master", "primary", "slave", "replica", "pubsub"):
        return ReplyError(f"ERR Unknown client type '{to_text(word)}'")
    return lambda client: _kind(client) == kind


def list_clients(client: Client, arguments: list[bytes]) -> CommandResult:
    connected = client.server.connected
    if not arguments:
        return _lines(list(connected.values()))
    option = arguments[0].lower()
    if option == b"type" and len(arguments) == 2:
        predicate = _of_kind(arguments[1])
        return (
            predicate
            if isinstance(predicate, ReplyError)
            else _lines([one for one in connected.values() if predicate(one)])
        )
    if option == b"id" and len(arguments) > 1:
        numbers = [parse_integer(word) for word in arguments[1:]]
        if None in numbers:
            return ReplyError("ERR Invalid client ID")
        return _lines([connected[number] for number in numbers if number in connected])
    return SYNTAX_ERROR


def kill(client: Client, arguments: list[bytes]) -> CommandResult:
    connected = list(client.server.connected.values())
    if len(arguments) == 1:
        for one in connected:
            if join_host_port(*one.address) == to_text(arguments[0]):
                one.kill()
                return "OK"
        return ReplyError("ERR No such client")
    skip_me = True
    filters: list[Filter] = []
    for option, value in zip(arguments[::2], arguments[1::2], strict=False):
        if option.lower() == b"skipme":
            if value.lower() not in (b"yes", b"no"):
                return SYNTAX_ERROR
            skip_me = value.lower() == b"yes"
            continue
        parsed_filter = _filter(client, option.lower(), value)
        if isinstance(parsed_filter, ReplyError):
            return parsed_filter
        filters.append(parsed_filter)
    if len(arguments) % 2:
        return SYNTAX_ERROR
    killed = [one for one in connected if not (skip_me and one is client) and all(test(one) for test in filters)]
    for one in killed:
        one.kill()
    return len(killed)


def _filter(client: Client, option: bytes, value: bytes) -> Filter | ReplyError:
    text = to_text(value)
    if option == b"id":
        number = parse_integer(value)
        if number is None or number < 1:
            return ReplyError("ERR client-id should be greater than 0")
        return lambda one: one.id == number
    if option == b"type":
        return _of_kind(value)
    if option == b"addr":
        return lambda one: join_host_port(*one.address) == text
    if option == b"laddr":
        return lambda one: join_host_port(*one.local) == text
    if option == b"user":
        if text not in client.server.users.by_name:
            return ReplyError(f"ERR No such user '{text}'")
        return lambda one: one.username == text
    return SYNTAX_ERROR


def pause(client: Client, arguments: list[bytes]) -> CommandResult:
    if len(arguments) > 2:
        return subcommand_error(client.request)
    mode = arguments[1].lower() if len(arguments) > 1 else b"all"
    if mode not in (b"write", b"all"):
        return ReplyError("ERR CLIENT PAUSE mode must be WRITE or ALL")
    milliseconds = parse_integer(arguments[0])
    if milliseconds is None:
        return ReplyError("ERR timeout is not an integer or out of range")
    if milliseconds < 0:
        return ReplyError("ERR timeout is negative")
    if mode == b"all":  # No sentinel command is a write, so the WRITE mode pauses nothing.
        client.server.pause(milliseconds)
    return "OK"


def unpause(client: Client, arguments: list[bytes]) -> CommandResult:
    client.server.unpause()
    return "OK"


def unblock(client: Client, arguments: list[bytes]) -> CommandResult:
    if len(arguments) > 2:
        return subcommand_error(client.request)
    if len(arguments) > 1 and arguments[1].lower() not in (b"timeout", b"error"):
        return ReplyError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    return NOT_AN_INTEGER if parse_integer(arguments[0]) is None else 0


def show_help(client: Client, arguments: list[bytes]) -> Value:
    return COMMANDS["client"].help()


HANDLERS = {
    "client|caching": tracking.caching,
    "client|getname": get_name,
    "client|getredir": tracking.redirection,
    "client|help": show_help,
    "client|id": get_id,
    "client|info": get_info,
    "client|kill": kill,
    "client|list": list_clients,
    "client|no-evict": no_evict,
    "client|pause": pause,
    "client|reply": set_replies,
    "client|setinfo": set_info,
    "client|setname": set_name,
    "client|tracking": tracking.track,
    "client|trackinginfo": tracking.describe,
    "client|unblock": unblock,
    "client|unpause": unpause,
}
