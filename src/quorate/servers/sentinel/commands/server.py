"""The handlers of PING, HELLO, INFO, ROLE, SHUTDOWN and COMMAND."""

from quorate.servers.sentinel.commands.acl import log_in
from quorate.servers.sentinel.commands.client import set_name
from quorate.servers.sentinel.commands.info import VERSION, info_text
from quorate.servers.sentinel.protocol.glob import GlobPattern
from quorate.servers.sentinel.protocol.resp import ReplyError, Value, parse_integer, to_text
from quorate.servers.sentinel.server.command_table import ALL, COMMANDS, Command, find
from quorate.servers.sentinel.server.connection import Client
from quorate.servers.sentinel.server.responses import SYNTAX_ERROR, CommandResult, MultipleReplies


def ping(client: Client, arguments: list[bytes]) -> CommandResult:
    if len(arguments) > 1:
        return ReplyError("ERR wrong number of arguments for 'ping' command")
    if client.protocol == 2 and (client.channels or client.patterns):
        return [b"pong", arguments[0] if arguments else b""]
    return arguments[0] if arguments else "PONG"


def hello(client: Client, arguments: list[bytes]) -> CommandResult:
    protocol = client.protocol
    if arguments:
        version = parse_integer(arguments[0])
        if version is None:
            return ReplyError("ERR Protocol version is not an integer or out of range")
        protocol = version
        if protocol not in (2, 3):
            return ReplyError("NOPROTO unsupported protocol version")
    name: bytes | None = None
    at = 1
    while at < len(arguments):
        option = arguments[at].lower()
        if option == b"auth" and at + 2 < len(arguments):
            log_in(client, arguments[at + 1], arguments[at + 2])
            at += 3
        elif option == b"setname" and at + 1 < len(arguments):
            name = arguments[at + 1]
            at += 2
        else:
            return ReplyError(f"ERR Syntax error in HELLO option '{to_text(arguments[at])}'")
    if not client.authenticated and not client.server.users.open:
        return ReplyError(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> "
            "<pass> option can be used to"
            " authenticate the client and select the RESP protocol version at the same time"
        )
    if name is not None:
        result = set_name(client, [name])
        if isinstance(result, ReplyError):
            return result
    client.protocol = protocol
    return {
        b"server": b"redis",
        b"version": VERSION.encode(),
        b"proto": protocol,
        b"id": client.id,
        b"mode": b"sentinel",
        b"modules": [],
    }


def info(client: Client, arguments: list[bytes]) -> CommandResult:
    text = info_text(client.server, [to_text(section).lower() for section in arguments])
    return text.encode("utf-8", "surrogateescape")


def role(client: Client, arguments: list[bytes]) -> CommandResult:
    return [b"sentinel", [name.encode("utf-8", "surrogateescape") for name in client.server.monitor.masters]]


def shut_down(client: Client, arguments: list[bytes]) -> CommandResult:
    """Handle SHUTDOWN. A sentinel has no data to save, so the options are only validated."""
    options = [argument.lower() for argument in arguments]
    if not set(options) <= {b"save", b"nosave", b"now", b"force", b"abort"} or {b"save", b"nosave"} <= set(options):
        return SYNTAX_ERROR
    if b"abort" in options:
        return ReplyError("ERR No shutdown in progress.") if len(options) == 1 else SYNTAX_ERROR
    client.kill()
    client.server.process.shut_down()
    return MultipleReplies()


# ---- COMMAND


def _listed() -> list[Command]:
    return [command for command in COMMANDS.values() if command.listed]


def all_commands(client: Client, arguments: list[bytes]) -> CommandResult:
    return [command.info() for command in _listed()]


def count(client: Client, arguments: list[bytes]) -> CommandResult:
    return len(_listed())


def command_info(client: Client, names: list[bytes]) -> CommandResult:
    if not names:
        return all_commands(client, names)
    return [None if (found := ALL.get(to_text(name).lower())) is None else found.info() for name in names]


def command_docs(client: Client, names: list[bytes]) -> CommandResult:
    if names:
        found = [command for name in names if (command := ALL.get(to_text(name).lower())) is not None]
    else:
        found = _listed()
    return {command.name.encode(): command.docs() for command in found}


def command_list(client: Client, arguments: list[bytes]) -> CommandResult:
    commands = [command for command in ALL.values() if command.listed]
    if arguments:
        if len(arguments) != 3 or arguments[0].lower() != b"filterby":
            return SYNTAX_ERROR
        kind, value = arguments[1].lower(), arguments[2]
        if kind == b"module":
            commands = []
        elif kind == b"aclcat":
            commands = [command for command in commands if to_text(value).lower() in command.categories]
        elif kind == b"pattern":
            pattern = GlobPattern(value, ignore_case=True)
            commands = [command for command in commands if pattern.matches(command.name.encode())]
        else:
            return SYNTAX_ERROR
    return [command.name.encode() for command in commands]


def keys(client: Client, request: list[bytes]) -> CommandResult:
    found = find(request)
    if isinstance(found, ReplyError) and "wrong number" not in found:
        return ReplyError("ERR Invalid command specified")
    return ReplyError("ERR The command has no key arguments")


def show_help(client: Client, arguments: list[bytes]) -> Value:
    return COMMANDS["command"].help()


HANDLERS = {
    "ping": ping,
    "hello": hello,
    "info": info,
    "role": role,
    "shutdown": shut_down,
    "command": all_commands,
    "command|count": count,
    "command|docs": command_docs,
    "command|getkeys": keys,
    "command|getkeysandflags": keys,
    "command|help": show_help,
    "command|info": command_info,
    "command|list": command_list,
}
