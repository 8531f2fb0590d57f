"""The table of a sentinel's commands, which dispatch, COMMAND, ACL and HELP all use.

Names, arities, flags and categories are those of redis-sentinel 7.0.15: 15 commands, or 72 with subcommands. A few
newer commands are supported but not ``listed``, because clients and tests count the entries; only HELP shows them. The
complexities and summaries are our own text.
"""

import re

from quorate.servers.sentinel.protocol.resp import ReplyError, RespSet, Value, to_text

_CATEGORY_NAMES = (
    "keyspace read write set sortedset list hash string bitmap hyperloglog geo stream pubsub admin fast slow "
    "blocking dangerous"
    " connection transaction scripting"
)
CATEGORIES = _CATEGORY_NAMES.split()
"""Redis's ACL categories. Most of them contain no sentinel command."""

_FLAGS = {
    "-": "",
    "ready": "loading stale",
    "any": "noscript loading stale",
    "full": "admin noscript loading stale",
    "subscribe": "pubsub noscript loading stale",
    "login": "noscript loading stale fast no_auth allow_busy",
}
"""The abbreviations for common sets of flags."""
_COMPLEXITIES = {"-": "", "any": "Depends on subcommand."}
_GROUPS = {"acl": "server", "command": "server", "info": "server", "role": "server", "shutdown": "server"}
_GROUPS |= {
    "sentinel": "sentinel",
    "auth": "connection",
    "client": "connection",
    "hello": "connection",
    "ping": "connection",
}
_TIPS = {
    "client|info": "nondeterministic_output",
    "client|list": "nondeterministic_output",
    "command": "nondeterministic_output_order",
    "command|docs": "nondeterministic_output_order",
    "command|info": "nondeterministic_output_order",
    "command|list": "nondeterministic_output_order",
    "info": "nondeterministic_output request_policy:all_shards response_policy:special",
    "ping": "request_policy:all_shards response_policy:all_succeeded",
}

_TABLE = """
acl                                  -2  -                            -                6.0.0   any
    -
    Manage users and their permissions
acl|cat                              -2  any                          -                6.0.0   1
    categoryname?
    List the ACL categories, or the commands in one category
acl|deluser                          -3  full                         -                6.0.0   1
    username+
    Delete users and close their connections
acl|dryrun                           -4  full                         -                7.0.0   1
    username command arg?+
    Check whether a user may run a command, without running it
acl|genpass                          -2  any                          -                6.0.0   1
    bits<integer>?
    Generate a random hexadecimal password
acl|getuser                          3   full                         -                6.0.0   N
    username
    Show the rules of a user
acl|help                             2   ready                        -                6.0.0   1
    -
    List the subcommands and their arguments
acl|list                             2   full                         -                6.0.0   N
    -
    List all users in the format of the configuration file
acl|load                             2   full                         -                6.0.0   N
    -
    Reload the users from the ACL file
acl|log                              -2  full                         -                6.0.0   N
    operation<oneof>?(count<integer> !reset)
    List recent denials, newest first
acl|save                             2   full                         -                6.0.0   N
    -
    Write the users to the ACL file
acl|setuser                          -3  full                         -                6.0.0   N
    username rule?+
    Create a user, or change its rules
acl|users                            2   full                         -                6.0.0   N
    -
    List the names of all users
acl|whoami                           2   any                          -                6.0.0   1
    -
    Show the user of this connection
auth                                 -2  login                        connection       1.0.0   N
    username?@6.0.0 password
    Authenticate this connection
client                               -2  -                            -                2.4.0   any
    -
    Manage client connections
client|caching                       3   any                          connection       6.0.0   1
    mode<oneof>(!yes !no)
    Choose whether the next command's keys are tracked
client|getname                       2   any                          connection       2.6.9   1
    -
    Show the name of this connection
client|getredir                      2   any                          connection       6.0.0   1
    -
    Show the client that receives this connection's invalidations
client|help                          2   ready                        connection       5.0.0   1
    -
    List the subcommands and their arguments
client|id                            2   any                          connection       5.0.0   1
    -
    Show the id of this connection
client|info                          2   any                          connection       6.2.0   1
    -
    Show this connection's line of CLIENT LIST
client|kill                          -3  full                         connection       2.4.0   N
    filter<oneof>(ip:port new-format<oneof>+(ID=client-id<integer>?@2.8.12
        TYPE=normal_master_slave_pubsub<oneof>?@2.8.12(!normal !master !slave !replica !pubsub) USER=username?
        ADDR=ip:port? LADDR=ip:port?@6.2.0 SKIPME=yes/no?))
    Close connections
client|list                          -2  full                         connection       2.4.0   N
    TYPE=normal_master_replica_pubsub<oneof>?@5.0.0(!normal !master !replica !pubsub) ID=id?@6.2.0(client-id<integer>+)
    List all connections, one per line
client|no-evict                      3   full                         connection       7.0.0   1
    enabled<oneof>(!on !off)
    Choose whether this connection is exempt from client eviction
client|pause                         -3  full                         connection       2.9.50  1
    timeout<integer> mode<oneof>?@6.2.0(!write !all)
    Suspend commands for a number of milliseconds
client|reply                         3   any                          connection       3.2.0   1
    on_off_skip<oneof>(!on !off !skip)
    Choose whether this connection gets replies
client|setinfo'                      4   any                          connection       7.2.0   1
    LIB-NAME=libname LIB-VER=libver
    Set the name and version of the client library
client|setname                       3   any                          connection       2.6.9   1
    connection-name
    Set the name of this connection
client|tracking                      -3  any                          connection       6.0.0   1
    status<oneof>(!on !off) REDIRECT=client-id<integer>? PREFIX=prefix?+* !bcast? !optin? !optout? !noloop?
    Track the keys that this connection reads; a sentinel has none
client|trackinginfo                  2   any                          connection       6.2.0   1
    -
    Show the tracking options of this connection
client|unblock                       -3  full                         connection       5.0.0   log N
    client-id<integer> timeout_error<oneof>?(!timeout !error)
    Unblock another connection; no sentinel command blocks
client|unpause                       2   full                         connection       6.2.0   N
    -
    End CLIENT PAUSE
command                              -1  ready                        connection       2.8.13  N
    -
    List the commands of this server
command|count                        2   ready                        connection       2.8.13  1
    -
    Count the commands
command|docs                         -2  ready                        connection       7.0.0   N
    command-name?+
    Show the documentation of commands
command|getkeys                      -4  ready                        connection       2.8.13  N
    -
    List the keys in a request
command|getkeysandflags              -4  ready                        connection       7.0.0   N
    -
    List the keys in a request, with their access flags
command|help                         2   ready                        connection       5.0.0   1
    -
    List the subcommands and their arguments
command|info                         -2  ready                        connection       2.8.13  N
    command-name?+
    Show the arity, flags and categories of commands
command|list                         -2  ready                        connection       7.0.0   N
    FILTERBY=filterby<oneof>?(MODULE=module-name ACLCAT=category PATTERN=pattern<pattern>)
    List the names of all commands
hello                                -1  login                        connection       6.0.0   1
    arguments?(protover<integer> AUTH=username_password?(username password) SETNAME=clientname?)
    Choose the protocol version, and authenticate
info                                 -1  ready                        dangerous        1.0.0   1
    section?+
    Show the state and statistics of this sentinel
ping                                 -1  fast                         connection       1.0.0   1
    message?
    Check that the sentinel responds
psubscribe                           -2  subscribe                    -                2.0.0   N
    pattern+(pattern<pattern>)
    Subscribe to the events that match patterns
publish                              3   pubsub loading stale fast    -                2.0.0   1
    channel message
    Send a hello message; other sentinels use this
punsubscribe                         -1  subscribe                    -                2.0.0   N
    pattern<pattern>?+
    Unsubscribe from patterns
role                                 1   noscript loading stale fast  admin dangerous  2.8.12  1
    -
    Show the sentinel role and the names of the monitored masters
sentinel                             -2  admin                        -                2.8.4   any
    -
    Manage masters and their failover
sentinel|ckquorum                    3   admin                        -                2.8.4   -
    master-name
    Check whether enough sentinels are usable to fail over a master
sentinel|config                      -3  admin                        -                6.2.0   1
    set_or_get<oneof>(SET=set_param_value+(parameter value) GET=parameter+)
    Get or set the settings of this sentinel
sentinel|debug                       -2  admin                        -                7.0.0   N
    parameter_value+(parameter value)
    Get or set the timers, in milliseconds
sentinel|failover                    -3  admin                        -                2.8.4   -
    master-name !coordinated?
    Force a failover without the agreement of other sentinels
sentinel|flushconfig                 2   admin                        -                2.8.4   1
    -
    Write the configuration file
sentinel|get-master-addr-by-name     3   admin                        -                2.8.4   1
    master-name
    Show the host and port of a master
sentinel|help                        2   ready                        -                6.2.0   1
    -
    List the subcommands and their arguments
sentinel|info-cache                  -3  admin                        -                3.2.0   N
    nodename+
    Show the last INFO of masters and their replicas
sentinel|is-master-down-by-addr      6   admin                        -                2.8.4   1
    ip port<integer> current-epoch<integer> runid
    Check whether a master is subjectively down; with a run id, also request a vote
sentinel|master                      3   admin                        -                2.8.4   1
    master-name
    Show the state of a master
sentinel|masters                     2   admin                        -                2.8.4   N
    -
    Show the state of all masters
sentinel|monitor                     6   admin                        -                2.8.4   1
    name ip port<integer> quorum<integer>
    Start monitoring a master
sentinel|myid                        2   admin                        -                6.2.0   1
    -
    Show the id of this sentinel
sentinel|pending-scripts             2   admin                        -                2.8.4   -
    -
    List the running and waiting scripts
sentinel|remove                      3   admin                        -                2.8.4   1
    master-name
    Stop monitoring a master
sentinel|replicas                    3   admin                        -                5.0.0   N
    master-name
    Show the state of a master's replicas
sentinel|reset                       3   admin                        -                2.8.4   N
    pattern<pattern>
    Reset the state of the masters that match a pattern, except their addresses
sentinel|sentinels                   3   admin                        -                2.8.4   N
    master-name
    Show the state of a master's other sentinels
sentinel|set                         -5  admin                        -                2.8.4   1
    master-name option_value+(option value)
    Change the settings of a master
sentinel|simulate-failure            -3  admin                        -                3.2.0   -
    mode<oneof>?+(crash-after-election<pure-token> crash-after-promotion<pure-token> help<pure-token>)
    Crash this process at a given step of the next failover
sentinel|slaves                      3   admin                        -                2.8.0   N
    master-name
    Alias of SENTINEL REPLICAS
sentinel|add-replica'                5   admin                        -                7.0.0   N
    master-name ip port<integer>
    Tell this sentinel of a new replica of a strict master
sentinel|health'                     -2  admin                        -                7.0.0   N
    master-name?+
    Show whether a failover is possible now and why not, the in-sync set, and the servers that are down
sentinel|recover'                    5   admin                        -                7.0.0   N
    master-name ip port<integer>
    Make a server the strict master, even if it lacks acknowledged writes
sentinel|primary'                    3   admin                        -                8.0.0   1
    master-name
    Alias of SENTINEL MASTER
sentinel|primaries'                  2   admin                        -                8.0.0   1
    -
    Alias of SENTINEL MASTERS
sentinel|get-primary-addr-by-name'   3   admin                        -                8.0.0   1
    master-name
    Alias of SENTINEL GET-MASTER-ADDR-BY-NAME
sentinel|is-primary-down-by-addr'    6   admin                        -                8.0.0   1
    ip port<integer> current-epoch<integer> runid
    Alias of SENTINEL IS-MASTER-DOWN-BY-ADDR
sentinel|paxos'                      -5  admin                        -                8.0.0   N
    runid master-name packet
    Deliver messages between the voters of strict masters
sentinel|voters'                     3   admin                        -                8.0.0   N
    master-name
    Show the voters and the leader of a strict master
sentinel|reset-voters'               3   admin                        -                8.0.0   N
    master-name
    Create a new group of voters after a majority of them is lost
shutdown                             -1  admin noscript loading stale no_multi allow_busy  -                1.0.0   1
    nosave_save<oneof>?(!nosave !save) !now?@7.0.0 !force?@7.0.0 !abort?@7.0.0
    Shut down this sentinel
subscribe                            -2  subscribe                    -                2.0.0   N
    channel+
    Subscribe to events by name
unsubscribe                          -1  subscribe                    -                2.0.0   N
    channel?+
    Unsubscribe from events
"""
"""The commands, with three lines for each. A line with a deeper indentation continues the previous line.

The first line has the name (with ' if it is not listed), the arity (including the name; a negative arity is a minimum),
the flags, the categories that the flags do not imply, the first Redis version, and the complexity. The second line has
the arguments, and the third the summary.

An argument is ``TOKEN=name<type>?+@since(nested arguments)``, of which only the name is required. ``?`` means optional,
``+`` repeated, and ``*`` repeated with its token. ``!name`` is a literal word.
"""

_ARGUMENT = re.compile(r"(?:([A-Z-]+)=)?(!?)([^\s<?+*@()]+)(?:<([a-z-]+)>)?([?+*]*)(?:@([\d.]+))?(\(?)")
_MARKS = {"?": "optional", "+": "multiple", "*": "multiple_token"}


class Argument:
    """One argument, as COMMAND DOCS describes it. ``kind`` is its ``type`` there."""

    def __init__(self, name: str, kind: str, token: str, flags: list[str], since: str, inner: list[Argument]) -> None:
        self.name = name
        self.kind = kind
        self.token = token
        self.flags = flags
        self.since = since
        self.inner = inner

    def docs(self) -> Value:
        docs: dict[Value, Value] = {b"name": self.name.encode(), b"type": self.kind.encode()}
        if self.token:
            docs[b"token"] = self.token.encode()
        if self.since:
            docs[b"since"] = self.since.encode()
        if self.flags:
            docs[b"flags"] = RespSet(self.flags)
        if self.inner:
            docs[b"arguments"] = [argument.docs() for argument in self.inner]
        return docs

    def usage(self) -> str:
        """Return the argument's syntax for HELP."""
        if self.kind == "pure-token":
            text = self.token or self.name.upper()
        elif self.inner:
            text = ("|" if self.kind == "oneof" else " ").join(argument.usage() for argument in self.inner)
        else:
            text = f"<{self.name}>"
        if self.token and self.kind != "pure-token":
            text = f"{self.token} {text}"
        if "multiple" in self.flags:
            text += " ..."
        return f"[{text}]" if "optional" in self.flags else text


def _arguments(text: str, at: int = 0) -> tuple[list[Argument], int]:
    """Parse the arguments from ``at`` to the closing parenthesis. Return them and the position of that parenthesis."""
    arguments: list[Argument] = []
    while at < len(text) and text[at] != ")":
        found = _ARGUMENT.match(text, at)
        assert found is not None, f"invalid argument syntax at position {at} of {text!r}"
        token, word, name, kind, marks, since, opening = found.groups()
        inner: list[Argument] = []
        at = found.end()
        if opening:
            inner, at = _arguments(text, at)
            at += 1
        kind = "pure-token" if word else kind or ("block" if inner else "string")
        token = name.upper() if word else token or ""
        arguments.append(Argument(name, kind, token, [_MARKS[mark] for mark in marks], since or "", inner))
        at += text[at : at + 1] == " "
    return arguments, at


class Command:
    """A command, or a subcommand with the name ``container|name``."""

    def __init__(self, row: str) -> None:
        name, arity, flags, categories, since, complexity, arguments, self.summary = re.split("  +", row)
        self.name = name.rstrip("'")
        self.listed = self.name == name
        self.arity = int(arity)
        self.flags = _FLAGS.get(flags, flags).split()
        self.since = since
        self.complexity = _COMPLEXITIES.get(complexity, f"O({complexity})")
        self.arguments = [] if arguments == "-" else _arguments(arguments)[0]
        self.group = _GROUPS.get(self.name.partition("|")[0], "pubsub")
        self.tips = _TIPS.get(self.name, "").split()
        self.subcommands: dict[str, Command] = {}
        own = {*categories.split(), "fast" if "fast" in self.flags else "slow"}
        own |= {"admin", "dangerous"} if "admin" in self.flags else set()
        own |= {"pubsub"} if "pubsub" in self.flags else set()
        self.categories = [known for known in CATEGORIES if known in own]

    def takes(self, count: int) -> bool:
        """Return whether a request of ``count`` words matches the arity."""
        return count == self.arity if self.arity > 0 else count >= -self.arity

    def info(self) -> list[Value]:
        """Return the entry of COMMAND INFO. No sentinel command has keys."""
        return [
            self.name.encode(),
            self.arity,
            RespSet(self.flags),
            0,
            0,
            0,
            RespSet("@" + category for category in self.categories),
            RespSet(tip.encode() for tip in self.tips),
            RespSet(),
            [one.info() for one in self.subcommands.values() if one.listed] or RespSet(),
        ]

    def docs(self) -> dict[Value, Value]:
        docs: dict[Value, Value] = {
            b"summary": self.summary.encode(),
            b"since": self.since.encode(),
            b"group": self.group.encode(),
        }
        if self.complexity:
            docs[b"complexity"] = self.complexity.encode()
        if self.arguments:
            docs[b"arguments"] = [argument.docs() for argument in self.arguments]
        if self.subcommands:
            docs[b"subcommands"] = {one.name.encode(): one.docs() for one in self.subcommands.values() if one.listed}
        return docs

    def help(self) -> list[Value]:
        """Return the reply to HELP: for each subcommand, its syntax and an indented summary."""
        lines: list[Value] = [f"{self.name.upper()} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
        for one in sorted(self.subcommands.values(), key=lambda one: (one.name.endswith("|help"), one.name)):
            form = [one.name.partition("|")[2].upper(), *(argument.usage() for argument in one.arguments)]
            lines += [" ".join(form), "    " + one.summary]
        return lines


_ROWS = _TABLE.strip().replace("\n        ", " ").replace("\n    ", "  ").splitlines()
ALL: dict[str, Command] = {command.name: command for command in map(Command, _ROWS)}
"""All commands by full name. A container precedes its subcommands."""
COMMANDS: dict[str, Command] = {name: command for name, command in ALL.items() if "|" not in name}
for _command in ALL.values():
    _container, _, _name = _command.name.partition("|")
    if _name:
        COMMANDS[_container].subcommands[_name] = _command

_SHOWN_MAX = 128
"""The number of characters of an unknown command, and of its arguments, that the error repeats."""


def find(request: list[bytes]) -> tuple[Command, list[bytes]] | ReplyError:
    """Return the command of a request and its arguments, or the error reply."""
    name = to_text(request[0])
    command = COMMANDS.get(name.lower())
    if command is None:
        shown = ""
        for argument in request[1:]:
            if len(shown) >= _SHOWN_MAX:
                break
            shown += f"'{to_text(argument)[: _SHOWN_MAX - len(shown)]}' "
        return ReplyError(f"ERR unknown command '{name[:_SHOWN_MAX]}', with args beginning with: {shown}")
    arguments = request[1:]
    if command.subcommands and arguments:
        sub = command.subcommands.get(to_text(arguments[0]).lower())
        if sub is None:
            return ReplyError(
                f"ERR unknown subcommand '{to_text(arguments[0])[:_SHOWN_MAX]}'. Try {command.name.upper()} HELP."
            )
        command = sub
        arguments = arguments[1:]
    if not command.takes(len(request)):
        return ReplyError(f"ERR wrong number of arguments for '{command.name}' command")
    return command, arguments
