"""ACL rules: what they allow, how they are listed, and that an invalid rule changes nothing.

tests/servers/compat/sentinel/test_commands.py compares the error messages with those of Redis.
"""

import pytest
from tests.servers.unit.sentinel.client_bench import Bench

from quorate.errors import ConfigError
from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.protocol.resp import ReplyError
from quorate.servers.sentinel.server.acl import RuleError, User
from quorate.servers.sentinel.server.command_table import ALL
from quorate.servers.sentinel.server.users import Users

pytestmark = pytest.mark.slow


def user(rules: str) -> User:
    acl_user = Users(SentinelConfig()).change("u", rules.split())
    assert Users(SentinelConfig()).change("u", acl_user.rules()).rules() == acl_user.rules()
    return acl_user


def allowed(acl_user: User, *, arguments: list[bytes]) -> set[str]:
    return {name for name, command in ALL.items() if acl_user.denial(command, arguments) is None}


@pytest.mark.parametrize(
    ("rules", "commands", "shown"),
    [
        ("", set(), "-@all"),
        ("+ping +PING", {"ping"}, "-@all +ping"),
        ("+@all -@all +ping -ping", set(), "-@all -ping"),
        ("+acl|whoami +acl|cat -acl|cat", {"acl|whoami"}, "-@all +acl|whoami -acl|cat"),
        ("+acl|whoami +@connection -@connection +info", {"acl|whoami", "info"}, "-@all +acl|whoami -@connection +info"),
        ("+command|count +command", {name for name in ALL if name.startswith("command")}, "-@all +command"),
        ("+ping|x", {"ping"}, "-@all +ping|x"),
        ("+ping|y", set(), "-@all +ping|y"),
    ],
)
def test_command_rules(rules: str, commands: set[str], shown: str) -> None:
    acl_user = user(f"allchannels {rules}")
    assert allowed(acl_user, arguments=[b"X"]) == commands
    assert acl_user.selectors[0].commands == shown.split()


def test_dangerous_category_can_be_excluded() -> None:
    found = allowed(user("allchannels +@all -@dangerous"), arguments=[])
    assert {"ping", "subscribe", "client|setname", "hello"} <= found
    assert not {"sentinel|remove", "shutdown", "acl|setuser", "info", "client|kill"} & found


def test_channels() -> None:
    acl_user = user("+@pubsub &a* &+sdown")
    assert acl_user.denial(ALL["subscribe"], [b"abc", b"+sdown"]) is None
    assert acl_user.denial(ALL["subscribe"], [b"abc", b"-sdown"]) == ("channel", "-sdown")
    assert acl_user.denial(ALL["psubscribe"], [b"a*"]) is None
    assert acl_user.denial(ALL["psubscribe"], [b"ab*"]) == ("channel", "ab*")
    assert acl_user.denial(ALL["publish"], [b"b", b"a"]) == ("channel", "b")
    assert acl_user.denial(ALL["punsubscribe"], [b"b"]) is None
    assert acl_user.may_subscribe([b"a"], [b"a*"])
    assert not acl_user.may_subscribe([b"a"], [b"*"])


def test_one_selector_must_allow_the_whole_command() -> None:
    acl_user = user("+ping (+subscribe &a) (+publish &b)")
    assert acl_user.denial(ALL["ping"], []) is None
    assert acl_user.denial(ALL["subscribe"], [b"a"]) is None
    assert acl_user.denial(ALL["subscribe"], [b"b"]) == ("channel", "b")
    assert acl_user.denial(ALL["info"], []) == ("command", "info")
    assert str(acl_user) == (
        "user u off resetchannels -@all +ping (resetchannels &a -@all +subscribe) (resetchannels &b -@all +publish)"
    )


def test_passwords() -> None:
    acl_user = user("on >a >b")
    assert acl_user.accepts(b"a")
    assert acl_user.accepts(b"b")
    assert not acl_user.accepts(b"c")
    acl_user.apply("<a")
    assert not acl_user.accepts(b"a")
    acl_user.apply("nopass")
    assert acl_user.accepts(b"anything")
    acl_user.apply(">c")
    assert not acl_user.accepts(b"anything")
    acl_user.apply("off")
    assert not acl_user.accepts(b"c")


def test_invalid_rule_changes_nothing() -> None:
    users = Users(SentinelConfig())
    users.change("u", ["on", "+ping"])
    with pytest.raises(RuleError, match="Error in ACL SETUSER modifier 'nonsense': Syntax error"):
        users.change("u", ["off", "+@all", "nonsense"])
    assert str(users.by_name["u"]) == "user u on resetchannels -@all +ping"


def test_users_from_the_configuration() -> None:
    config = SentinelConfig(requirepass="p", users={"u": ["on", ">x", "(+ping", "~a)"]})
    users = Users(config)
    assert not users.open
    assert users.authenticate("default", b"p") is not None
    assert users.authenticate("u", b"x") is not None
    assert users.authenticate("u", b"p") is None
    assert users.authenticate("nobody", b"p") is None
    users.change("v", ["on", "+ping"])
    assert list(config.users) == ["default", "u", "v"]
    assert [str(user) for user in Users(config).sorted()] == [str(user) for user in users.sorted()]
    with pytest.raises(ConfigError, match="user u: Syntax error"):
        Users(SentinelConfig(users={"u": ["nonsense"]}))


def test_acl_file_is_loaded_atomically() -> None:
    users = Users(SentinelConfig(aclfile="users.acl"))
    users.load("user default on nopass ~* &* +@all\n\nuser u on +ping\n")
    before = users.text()
    assert before == "user default on nopass ~* &* +@all\nuser u on resetchannels -@all +ping\n"
    with pytest.raises(RuleError) as raised:
        users.load("user u on +nonsense\nuser\nuser v\nuser v\nuser w (+ping\n")
    for part in (
        "users.acl:1: Unknown command",
        "users.acl:2 should start",
        "Duplicate user 'v'",
        "users.acl:5: Unmatched",
        "no change to the previously active ACL rules",
    ):
        assert part in str(raised.value)
    assert users.text() == before


def test_denials_are_logged_and_repeats_are_counted() -> None:
    bench = Bench(SentinelConfig(acllog_max_len=2))
    admin, client = bench.client(), bench.client()
    admin.execute("acl setuser u on >x +ping")
    assert client.execute("auth u x", "info", "info", "role", "info") == [
        "OK",
        ReplyError("NOPERM this user has no permissions to run the 'info' command"),
        ReplyError("NOPERM this user has no permissions to run the 'info' command"),
        ReplyError("NOPERM this user has no permissions to run the 'role' command"),
        ReplyError("NOPERM this user has no permissions to run the 'info' command"),
    ]
    admin.execute("hello 3")
    (log,) = admin.execute("acl log")
    assert isinstance(log, list)
    assert [(entry[b"object"], entry[b"count"]) for entry in log if isinstance(entry, dict)] == [
        (b"info", 3),
        (b"role", 1),
    ]
    client.execute("auth u y")
    (log,) = admin.execute("acl log")
    assert isinstance(log, list)
    assert [entry[b"reason"] for entry in log if isinstance(entry, dict)] == [b"auth", b"command"]


@pytest.mark.parametrize(
    ("rules", "shown"),
    [
        ("db=1 ALLDBS", "resetchannels -@all"),
        ("db=5 db=2,1,2", "resetchannels db=1,2 -@all"),
        ("resetdbs (db=3)", "resetchannels resetdbs -@all (resetchannels db=3 -@all)"),
        ("+@array", "resetchannels -@all +@array"),
    ],
)
def test_rules_of_newer_servers_are_kept_and_deny_nothing(rules: str, shown: str) -> None:
    assert " ".join(user(rules).rules()) == f"off {shown}"
    assert allowed(user(f"{rules} +ping"), arguments=[]) == {"ping"}


@pytest.mark.parametrize("rule", ["db=", "db=1,", "db=x", "db=-1", "db=2147483648"])
def test_invalid_database_rule(rule: str) -> None:
    with pytest.raises(RuleError):
        user(rule)


def test_acl_file_with_comments_and_unicode_spaces() -> None:
    users = Users(SentinelConfig(aclfile="users.acl"))
    users.load("# note\n  # note\nuser u on >a\u00a0b &c\u2028d\n")
    users.load(users.text())
    assert users.authenticate("u", "a\u00a0b".encode()) is not None
    assert "&c\u2028d" in users.by_name["u"].rules()


def test_failed_acl_save_logs_the_file_and_the_reason(caplog: pytest.LogCaptureFixture) -> None:
    (reply,) = Bench(SentinelConfig(aclfile="users.acl")).client().execute("acl save")
    assert isinstance(reply, ReplyError)
    assert "check the server logs" in reply
    logged = [(record.levelname, record.getMessage()) for record in caplog.records]
    assert ("WARNING", "the ACL file users.acl could not be saved: there is no ACL file") in logged


@pytest.mark.parametrize(
    ("rules", "shown"),
    [
        ("~a %R~b %w~c", "off ~a %R~b %W~c resetchannels -@all"),
        ("%R~a %W~a %R~b %R~b", "off ~a %R~b resetchannels -@all"),
        ("~a allkeys &a allchannels", "off ~* &* -@all"),
        ("~* &* resetkeys resetchannels", "off resetchannels -@all"),
        (">a nopass skip-sanitize-payload", "off nopass skip-sanitize-payload resetchannels -@all"),
        (">a resetpass", "off resetchannels -@all"),
        ("nopass resetpass", "off resetchannels -@all"),
        (f"#{'a' * 64} #{'b' * 64} !{'a' * 64}", f"off #{'b' * 64} resetchannels -@all"),
        ("+ping (+info) clearselectors", "off resetchannels -@all +ping"),
        ("on >a +@all ~* &* (+info) reset", "off sanitize-payload resetchannels -@all"),
        ("nopass reset", "off sanitize-payload resetchannels -@all"),
        ("+@pubsub +ping +@admin -@pubsub", "off resetchannels -@all +ping +@admin -@pubsub"),
        ("+ping|a +ping|b +ping|a", "off resetchannels -@all +ping|b +ping|a"),
    ],
)
def test_later_rules_change_earlier_ones(rules: str, shown: str) -> None:
    assert " ".join(user(rules).rules()) == shown


@pytest.mark.parametrize("rules", ["+ping|x -ping", "+ping|x -@all", "+ping|x -@connection", "+@all nocommands"])
def test_a_denial_also_removes_the_allowed_first_arguments(rules: str) -> None:
    assert allowed(user(rules), arguments=[b"x"]) == set()


@pytest.mark.parametrize(
    ("rules", "message"),
    [
        (["%~a"], "Syntax error"),
        (["%X~a"], "Syntax error"),
        (["~a b"], "Syntax error"),
        (["&a b"], "Syntax error"),
        (["+ping|"], "Syntax error"),
        (["allkeys", "~a"], "Try 'resetkeys'"),
        (["allchannels", "&a"], "Try 'resetchannels'"),
        (["+@other"], "Unknown command or category"),
        (["-ping|x"], "Unknown command or category"),
        (["+sentinel|other"], "Unknown command or category"),
        (["+sentinel|masters|x"], "first-arg of a subcommand is not supported"),
        (["#abc"], "must be exactly 64 characters"),
        (["#" + "A" * 64], "must be exactly 64 characters"),
        (["<other"], "does not exist"),
    ],
)
def test_invalid_rules(rules: list[str], message: str) -> None:
    with pytest.raises(RuleError, match=message):
        Users(SentinelConfig()).change("u", rules)


def test_a_change_starts_from_a_copy_that_shares_nothing_with_the_user() -> None:
    users = Users(SentinelConfig())
    before = str(users.change("u", ["on", ">a", "~a", "&a", "db=1", "+info", "+ping|x"]))
    with pytest.raises(RuleError):
        users.change("u", [">b", "~b", "&b", "+role", "+ping|y", "nonsense"])
    changed = users.change("u", [""])
    assert str(changed) == before
    assert [allowed(changed, arguments=[word]) for word in (b"x", b"y")] == [{"info", "ping"}, {"info"}]


@pytest.mark.parametrize(("default", "denial"), [("allchannels", None), ("resetchannels", ("channel", "a"))])
def test_acl_pubsub_default_gives_the_initial_channels(default: str, denial: tuple[str, str] | None) -> None:
    acl_user = Users(SentinelConfig(acl_pubsub_default=default)).change("u", ["(+psubscribe)"])
    assert acl_user.denial(ALL["psubscribe"], [b"a"]) == denial


def test_only_the_channel_of_a_publication_is_checked() -> None:
    assert user("+publish &a*").denial(ALL["publish"], [b"ab", b"message"]) is None


@pytest.mark.parametrize("rule", ["nopass", "resetpass", "reset"])
def test_old_passwords_do_not_return(rule: str) -> None:
    assert not user(f">a {rule} >b on").accepts(b"a")
