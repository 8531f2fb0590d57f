"""The handlers of AUTH and ACL."""

from logging import getLogger

from quorate.errors import StorageError
from quorate.servers.sentinel.commands.replies import client_line
from quorate.servers.sentinel.protocol.resp import CommandError, ReplyError, Value, parse_integer, to_text
from quorate.servers.sentinel.server.acl import DEFAULT, RuleError, User
from quorate.servers.sentinel.server.command_table import ALL, CATEGORIES, COMMANDS, find
from quorate.servers.sentinel.server.connection import Client
from quorate.servers.sentinel.server.responses import (
    NOT_AN_INTEGER,
    SYNTAX_ERROR,
    CommandResult,
    DeferredReply,
    subcommand_error,
)

log = getLogger(__name__)

WRONG_PASSWORD = ReplyError("WRONGPASS invalid username-password pair or user is disabled.")
_PASSWORD_BITS = 256
_PASSWORD_BITS_MAX = 4096
_LOG_ENTRIES = 10
"""The default number of entries that ACL LOG returns."""
_NOT_SAVED = ReplyError(
    "ERR There was an error trying to save the ACLs. Please check the server logs for more information"
)
_NO_ACL_FILE = ReplyError(
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER "
    "command and then issue a"
    " CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis "
    "configuration."
)


def log_in(client: Client, name: bytes, password: bytes) -> None:
    """Authenticate the client. Raises CommandError."""
    users = client.server.users
    username = to_text(name)
    if users.authenticate(username, password) is None:
        users.log_denial("auth", to_text(client.request[0]), username, client_line(client), client.server.env.now())
        raise CommandError(WRONG_PASSWORD)
    client.username = username
    client.authenticated = True


def auth(client: Client, arguments: list[bytes]) -> CommandResult:
    if len(arguments) > 2:
        return SYNTAX_ERROR
    if len(arguments) == 1:
        if client.server.users.by_name[DEFAULT].no_password:
            return ReplyError(
                "ERR AUTH <password> called without any password configured for the default user. Are you sure your "
                "configuration is correct?"
            )
        arguments = [DEFAULT.encode(), *arguments]
    log_in(client, arguments[0], arguments[1])
    return "OK"


def cat(client: Client, arguments: list[bytes]) -> CommandResult:
    if not arguments:
        return [category.encode() for category in CATEGORIES]
    if len(arguments) > 1:
        return subcommand_error(client.request)
    category = to_text(arguments[0])
    if category.lower() not in CATEGORIES:
        return ReplyError(f"ERR Unknown category '{category}'")
    return [name.encode() for name, one in ALL.items() if one.listed and category.lower() in one.categories]


def delete_user(client: Client, arguments: list[bytes]) -> CommandResult:
    names = list(map(to_text, arguments))
    if DEFAULT in names:
        return ReplyError("ERR The 'default' user cannot be removed")
    removed = sum(map(client.server.users.remove, names))
    client.server.users_changed()
    return removed


def set_user(client: Client, arguments: list[bytes]) -> CommandResult:
    name, *rules = map(to_text, arguments)
    if set(name) & set(" \t\n\r\v\f\0"):
        return ReplyError("ERR Usernames can't contain spaces or null characters")
    try:
        client.server.users.change(name, rules)
    except RuleError as error:
        return ReplyError(f"ERR {error}")
    client.server.users_changed()
    return "OK"


def get_user(client: Client, arguments: list[bytes]) -> CommandResult:
    user = client.server.users.by_name.get(to_text(arguments[0]))
    return None if user is None else user.describe()


def list_users(client: Client, arguments: list[bytes]) -> CommandResult:
    return [str(user).encode("utf-8", "surrogateescape") for user in client.server.users.sorted()]


def user_names(client: Client, arguments: list[bytes]) -> CommandResult:
    return [user.name.encode("utf-8", "surrogateescape") for user in client.server.users.sorted()]


def who_am_i(client: Client, arguments: list[bytes]) -> CommandResult:
    return client.username.encode("utf-8", "surrogateescape")


def generate_password(client: Client, arguments: list[bytes]) -> CommandResult:
    """Handle ACL GENPASS. It does not use the environment's random numbers, which are predictable."""
    if len(arguments) > 1:
        return subcommand_error(client.request)
    bits = _PASSWORD_BITS
    if arguments:
        number = parse_integer(arguments[0])
        if number is None:
            return NOT_AN_INTEGER
        bits = number
    if not 0 < bits <= _PASSWORD_BITS_MAX:
        return ReplyError(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096"
        )
    digits = (bits + 3) // 4
    return client.server.process.secret((digits + 1) // 2).hex()[:digits].encode()


def show_log(client: Client, arguments: list[bytes]) -> CommandResult:
    users = client.server.users
    if len(arguments) > 1:
        return subcommand_error(client.request)
    count = _LOG_ENTRIES
    if arguments:
        if arguments[0].lower() == b"reset":
            users.acl_log.clear()
            return "OK"
        number = parse_integer(arguments[0])
        if number is None:
            return NOT_AN_INTEGER
        count = max(0, number)
    now = client.server.env.now()
    return [denial.describe(now) for denial in list(users.acl_log)[:count]]


def dry_run(client: Client, arguments: list[bytes]) -> CommandResult:
    name = to_text(arguments[0])
    user: User | None = client.server.users.by_name.get(name)
    if user is None:
        return ReplyError(f"ERR User '{name}' not found")
    found = find(arguments[1:])
    if isinstance(found, ReplyError):
        if "wrong number" in found:
            return found
        return ReplyError(f"ERR Command '{to_text(arguments[1])}' not found")
    denial = user.denial(*found)
    if denial is None:
        return "OK"
    reason, target = denial
    if reason == "channel":
        return f"This user has no permissions to access the '{target}' channel".encode("utf-8", "surrogateescape")
    return f"This user has no permissions to run the '{target}' command".encode()


def save(client: Client, arguments: list[bytes]) -> CommandResult:
    server = client.server
    if not server.config.aclfile:
        return _NO_ACL_FILE
    deferred = DeferredReply()

    def saved(error: StorageError | None) -> None:
        if error is not None:
            log.warning("the ACL file %s could not be saved: %s", server.config.aclfile, error)
        deferred("OK" if error is None else _NOT_SAVED)

    server.process.write_acl_file(server.users.text(), saved)
    return deferred


def load(client: Client, arguments: list[bytes]) -> CommandResult:
    server = client.server
    if not server.config.aclfile:
        return _NO_ACL_FILE
    try:
        server.users.load(server.process.read_acl_file())
    except OSError as error:
        return ReplyError(f"ERR Error loading ACLs, opening file '{server.config.aclfile}': {error.strerror}")
    except RuleError as error:
        return ReplyError(f"ERR {error}")
    server.users_changed()
    return "OK"


def show_help(client: Client, arguments: list[bytes]) -> Value:
    return COMMANDS["acl"].help()


HANDLERS = {
    "auth": auth,
    "acl|cat": cat,
    "acl|deluser": delete_user,
    "acl|dryrun": dry_run,
    "acl|genpass": generate_password,
    "acl|getuser": get_user,
    "acl|help": show_help,
    "acl|list": list_users,
    "acl|load": load,
    "acl|log": show_log,
    "acl|save": save,
    "acl|setuser": set_user,
    "acl|users": user_names,
    "acl|whoami": who_am_i,
}
