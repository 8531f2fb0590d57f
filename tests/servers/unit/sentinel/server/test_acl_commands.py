"""AUTH and the subcommands of ACL.

tests/servers/compat/sentinel/test_commands.py compares the replies with those of Redis.
"""

import pytest
from tests.servers.unit.sentinel.client_bench import Bench, FakeConnection

from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.monitor.persistence import SaveCallback
from quorate.servers.sentinel.protocol.resp import ReplyError, Value
from quorate.servers.sentinel.server.acl import password_hash
from quorate.servers.sentinel.server.process import ServerProcess

pytestmark = pytest.mark.slow

HASH = password_hash(b"p").encode()
USER_LINE = b"user u on #%b resetchannels &a &b* -@all +subscribe +psubscribe" % HASH
WRONG_ARGUMENTS = "ERR unknown subcommand or wrong number of arguments"


class AclFile(ServerProcess):
    """A process whose ACL file is a string, or is missing."""

    text: str | None = None

    def read_acl_file(self) -> str:
        if self.text is None:
            raise FileNotFoundError(2, "No such file or directory")
        return self.text

    def write_acl_file(self, text: str, done: SaveCallback) -> None:
        self.text = text
        done(None)


def with_user(config: SentinelConfig | None = None) -> tuple[FakeConnection, FakeConnection, AclFile]:
    """Return a client of the default user, and one of the user "u" that has subscribed to the channel "a"."""
    bench, file = Bench(config), AclFile()
    bench.clients.process = file
    admin, client = bench.client(), bench.client()
    assert admin.execute("acl setuser u on >p +subscribe +psubscribe &a &b*") == ["OK"]
    assert client.execute("auth u p", "subscribe a") == ["OK", [b"subscribe", b"a", 1]]
    return admin, client, file


@pytest.mark.parametrize(
    ("sent", "error"),
    [
        ("auth u p x", "ERR syntax error"),
        ("auth p", "ERR AUTH <password> called without any password configured"),
        ("auth u x", "WRONGPASS"),
        ("acl cat a b", WRONG_ARGUMENTS),
        ("acl cat other", "ERR Unknown category 'other'"),
        ("acl deluser default", "ERR The 'default' user cannot be removed"),
        ("acl deluser u default", "ERR The 'default' user cannot be removed"),
        ("acl setuser a\nb", "ERR Usernames can't contain spaces"),
        ("acl setuser u off other", "ERR Error in ACL SETUSER modifier 'other'"),
        ("acl genpass 1 2", WRONG_ARGUMENTS),
        ("acl genpass x", "ERR value is not an integer"),
        ("acl genpass 0", "ERR ACL GENPASS argument must be"),
        ("acl genpass 4097", "ERR ACL GENPASS argument must be"),
        ("acl log 1 2", WRONG_ARGUMENTS),
        ("acl log x", "ERR value is not an integer"),
        ("acl dryrun other ping", "ERR User 'other' not found"),
        ("acl dryrun u get a", "ERR Command 'get' not found"),
        ("acl dryrun u subscribe", "ERR wrong number of arguments for 'subscribe'"),
        ("acl save", "ERR This Redis instance is not configured to use an ACL file"),
        ("acl load", "ERR This Redis instance is not configured to use an ACL file"),
    ],
)
def test_an_invalid_request_is_rejected_and_changes_nothing(sent: str, error: str) -> None:
    admin, client, _ = with_user()
    before, reply, after, name = admin.execute("acl list", sent, "acl list", "acl whoami")
    assert isinstance(reply, ReplyError)
    assert reply.startswith(error)
    assert (after, name, client.open) == (before, b"default", True)


@pytest.mark.parametrize(
    ("sent", "reply"),
    [
        ("acl users", [b"default", b"u"]),
        ("acl list", [b"user default on nopass ~* &* +@all", USER_LINE]),
        ("acl getuser other", None),
        ("acl deluser other", 0),
        ("acl dryrun u subscribe a", "OK"),
        ("acl dryrun u subscribe c", b"This user has no permissions to access the 'c' channel"),
        ("acl dryrun u ping", b"This user has no permissions to run the 'ping' command"),
        ("acl genpass", b"0" * 64),
        ("acl genpass 9", b"000"),
    ],
)
def test_replies(sent: str, reply: Value) -> None:
    assert with_user()[0].execute(sent) == [reply]


def test_categories_list_their_commands() -> None:
    categories, commands, lines = Bench().client().execute("acl cat", "acl cat PUBSUB", "acl help")
    assert isinstance(categories, list)
    assert isinstance(commands, list)
    assert isinstance(lines, list)
    assert (b"pubsub" in categories, b"subscribe" in commands, b"ping" in commands) == (True, True, False)


def test_getuser_shows_each_selector() -> None:
    *_, found = Bench().client().execute("hello 3", "acl setuser u >p ~a +ping (&b db=1)", "acl getuser u")
    assert isinstance(found, dict)
    assert found == {
        b"flags": [b"off"],
        b"passwords": [HASH],
        b"commands": b"-@all +ping",
        b"keys": b"~a",
        b"channels": b"",
        b"selectors": [{b"commands": b"-@all", b"keys": b"", b"channels": b"&b", b"databases": b"db=1"}],
    }


def test_a_password_alone_is_that_of_the_default_user() -> None:
    client = Bench(SentinelConfig(requirepass="p")).client()
    replies = client.execute("auth x", "ping", "auth p", "ping")
    assert [str(reply).split()[0] for reply in replies] == ["WRONGPASS", "NOAUTH", "OK", "PONG"]


def test_a_disabled_default_user_admits_nobody() -> None:
    bench = Bench()
    bench.client().execute("acl setuser default off")
    assert str(bench.client().execute("ping")[0]).startswith("NOAUTH")


@pytest.mark.parametrize(
    ("sent", "reply", "stays"),
    [
        ("acl deluser u other", 1, False),
        ("acl setuser u resetchannels &b*", "OK", False),
        ("acl setuser u resetchannels &a", "OK", False),
        ("acl setuser u &c", "OK", True),
    ],
)
def test_a_client_is_closed_when_its_user_loses_a_subscription(sent: str, reply: Value, stays: bool) -> None:
    admin, client, _ = with_user()
    client.execute("psubscribe b*")
    assert (admin.execute(sent), client.open) == ([reply], stays)


def test_a_deleted_user_leaves_the_configuration() -> None:
    config = SentinelConfig()
    with_user(config)[0].execute("acl deluser u")
    assert list(config.users) == ["default"]


def test_users_are_saved_to_and_loaded_from_the_acl_file() -> None:
    config = SentinelConfig(aclfile="users.acl")
    admin, client, file = with_user(config)
    assert admin.execute("acl load") == [
        ReplyError("ERR Error loading ACLs, opening file 'users.acl': No such file or directory")
    ]
    assert admin.execute("acl save", "acl load") == ["OK", "OK"]
    assert (client.open, config.users) == (True, {})
    file.text = "other u"
    assert str(admin.execute("acl load")[0]).startswith("ERR users.acl:1 should start with user")
    file.text = "user v on"
    assert admin.execute("acl load", "acl users") == ["OK", [b"default", b"v"]]
    assert not client.open


def test_the_log_groups_denials_for_a_minute_and_can_be_limited_and_reset() -> None:
    bench = Bench(SentinelConfig(acllog_max_len=20))
    bench.client().execute("auth u x", "auth v x", "auth u x")
    bench.env.go(60_001)
    admin = bench.client()
    admin.execute("hello 3", "auth u x")

    def counts(arguments: str = "") -> list[Value]:
        (entries,) = admin.execute(f"acl log {arguments}".strip())
        assert isinstance(entries, list)
        return [entry[b"count"] for entry in entries if isinstance(entry, dict)]

    assert [counts(), counts("2"), counts("-1")] == [[1, 2, 1], [1, 2], []]
    assert admin.execute("acl log RESET") == ["OK"]
    assert counts() == []


def test_a_user_that_deletes_itself_runs_no_further_command() -> None:
    bench = Bench()
    admin = bench.client()
    admin.execute("acl setuser u on >p +acl|deluser")
    bench.client().send("auth u p", "acl deluser u", "acl setuser smuggled")
    bench.env.go()
    assert admin.execute("acl users") == [[b"default"]]
