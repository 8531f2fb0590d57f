"""Command dispatch (``processCommand`` in Redis): lookup, arity, authentication and ACL checks, and then the handler.

The checks run in the order of Redis 7.0, so that a request with several mistakes gets the same error.
"""

from collections.abc import Callable

from quorate.servers.sentinel.commands import acl, agreement, pubsub, sentinel
from quorate.servers.sentinel.commands import client as commands_client
from quorate.servers.sentinel.commands import server as commands_server
from quorate.servers.sentinel.commands.replies import client_line
from quorate.servers.sentinel.protocol.resp import CommandError, ReplyError
from quorate.servers.sentinel.server.command_table import find
from quorate.servers.sentinel.server.connection import Client
from quorate.servers.sentinel.server.responses import CommandResult, MultipleReplies

Handler = Callable[[Client, list[bytes]], CommandResult]
"""A command handler. It receives the arguments after the command's name, and may raise CommandError."""

HANDLERS: dict[str, Handler] = {
    **acl.HANDLERS,
    **agreement.HANDLERS,
    **commands_client.HANDLERS,
    **pubsub.HANDLERS,
    **sentinel.HANDLERS,
    **commands_server.HANDLERS,
}
"""The handlers by full command name."""

_WHILE_SUBSCRIBED = frozenset(("ping", "subscribe", "unsubscribe", "psubscribe", "punsubscribe"))
_HTTP_WORDS = frozenset((b"post", b"host:"))
"""The words that start an HTTP request or header.

A client that sends one is disconnected, because a web page may have made a browser send the request.
"""


def run(client: Client, request: list[bytes]) -> CommandResult:
    """Run a request, and return its result."""
    server = client.server
    server.stats.commands += 1
    if client.tracking is not None and request[0].lower() != b"client":
        client.tracking.caching = ""  # CLIENT CACHING applies to one command only.
    found = find(request)
    if isinstance(found, ReplyError):
        if request[0].lower() in _HTTP_WORDS:
            client.drop()
            return MultipleReplies()
        return found
    command, arguments = found
    if not client.authenticated and not server.users.open and "no_auth" not in command.flags:
        return ReplyError("NOAUTH Authentication required.")
    client.last_command = command.name
    user = server.users.by_name[client.username]  # The user exists, because deleting a user closes its connections.
    denial = None if "no_auth" in command.flags else user.denial(command, arguments)
    if denial is not None:
        server.users.log_denial(*denial, client.username, client_line(client), server.env.now())
        if denial[0] == "channel":
            return ReplyError("NOPERM this user has no permissions to access one of the channels used as arguments")
        return ReplyError(f"NOPERM this user has no permissions to run the '{command.name}' command")
    if client.protocol == 2 and (client.channels or client.patterns) and command.name not in _WHILE_SUBSCRIBED:
        return ReplyError(
            f"ERR Can't execute '{command.name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are "
            "allowed in this context"
        )
    try:
        return HANDLERS[command.name](client, arguments)
    except CommandError as error:
        return error.reply
