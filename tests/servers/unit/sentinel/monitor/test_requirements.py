"""The check that a server is set up for strict mode."""

import pytest

from quorate.servers.sentinel.monitor.strict.orders import REPLICATION_USER
from quorate.servers.sentinel.monitor.strict.requirements import (
    FORBIDDEN,
    LinkLimits,
    NotSetUpError,
    check_server,
    check_users,
    user_queries,
)
from quorate.servers.sentinel.protocol.resp import ReplyError, Value

SERVER: list[Value] = [
    [b"epoch", b"text"],
    [b"load", b"swapdb"],
    [b"default", REPLICATION_USER.encode(), 1],
    [b"buffers", b"normal 0 0 0 slave 7 0 0"],
    [b"timeout", b"3"],
]


@pytest.mark.parametrize(("limit", "size"), [(b"replica 7 0 0", 7), (b"slave 0 0 0", 256 << 20)])
def test_server_reports_its_epoch_users_and_limits(limit: bytes, size: int) -> None:
    found = check_server([*SERVER[:3], [b"buffers", limit], SERVER[4]])
    assert found == ("text", ["default", REPLICATION_USER], LinkLimits(size, 3 * 10**9))


@pytest.mark.parametrize(
    ("index", "reply", "problem"),
    [
        (0, [], "Redis 7.0"),
        (4, 1, "Redis 7.0"),
        (1, [b"load", b"flushdb"], "repl-diskless-load is flushdb"),
        (2, [b"default"], "lacks the line"),
        (2, ReplyError("NOPERM"), "rejected a query"),
    ],
)
def test_unfit_server_is_refused(index: int, reply: Value, problem: str) -> None:
    with pytest.raises(NotSetUpError, match=problem):
        check_server([*SERVER[:index], reply, *SERVER[index + 1 :]])


@pytest.mark.parametrize(
    ("user", "flags", "allowed", "password", "restarted", "problem"),
    [
        (REPLICATION_USER, "on", "psync sync", False, True, ""),
        (REPLICATION_USER, "on", "psync", True, False, ""),
        (REPLICATION_USER, "on", "psync", True, True, "without a password"),
        (REPLICATION_USER, "off", "psync", False, True, "expected 'user"),
        (REPLICATION_USER, "on nopass", "psync", False, False, "expected 'user"),
        (REPLICATION_USER, "on", "sync", False, True, "expected 'user"),
        (REPLICATION_USER, "on", "psync acl|save", False, True, r"must end with -acl\|save$"),
        ("default", "on nopass", "", True, True, ""),
        ("default", "off", "psync", False, True, ""),
        ("default", "on", "psync sync", False, True, "must end with -psync -sync$"),
    ],
)
def test_only_the_replication_user_may_replicate_and_no_user_may_save_its_password(
    user: str, flags: str, allowed: str, password: bool, restarted: bool, problem: str
) -> None:
    description: Value = [b"flags", [*flags.encode().split()], b"passwords", [b"hash"] if password else []]
    replies: list[Value] = [description, *["OK" if name in allowed.split() else b"denied" for name in FORBIDDEN]]
    if problem:
        with pytest.raises(NotSetUpError, match=problem):
            check_users([user], replies, restarted)
    else:
        check_users([user], replies, restarted)


@pytest.mark.parametrize("description", [None, [b"flags"], ReplyError("ERR")])
def test_replication_user_without_a_description_is_refused(description: Value) -> None:
    with pytest.raises(NotSetUpError, match="rejected" if isinstance(description, str) else "expected 'user"):
        check_users([REPLICATION_USER], [description, "OK", b"", b"", b""], False)


def test_rights_are_checked_under_the_renamed_commands() -> None:
    assert ("ACL", "DRYRUN", "u", "SETUP", "REWRITE") in user_queries(["u"], {"config": "SETUP"})
