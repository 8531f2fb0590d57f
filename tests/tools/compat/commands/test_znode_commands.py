"""``quorate znode`` on Quorate and Apache ZooKeeper, cross-checked with kazoo."""

import subprocess
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl
from tests.support.clusters import running_ensemble
from tests.support.commands import ESCAPES, Commands
from tests.support.ensembles import OURS, THEIRS
from tests.support.limits import TIMEOUT_S


@pytest.fixture(scope="module", params=[OURS, THEIRS])
def address(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with running_ensemble(request.param, tmp_path_factory.mktemp("znodes")) as ensemble:
        yield ensemble


@pytest.fixture
def kazoo(address: str) -> Iterator[KazooClient]:
    client = KazooClient(address, timeout=40)
    client.start(TIMEOUT_S)
    yield client
    client.stop()
    client.close()


@pytest.fixture
def quorate(address: str) -> Commands:
    return Commands("--address", address, "--timeout", str(TIMEOUT_S))


def test_znodes_are_created_changed_listed_and_deleted(kazoo: KazooClient, quorate: Commands) -> None:
    assert quorate.error("znode", "create", "/app/a/b") == "cannot create znode /app/a/b: its parent does not exist"
    assert quorate.output("znode", "create", "/app/a/b", "--parents", "one") == b"/app/a/b\n"
    assert quorate.output("znode", "set", "/app/a/b", "two", "--version", "0") == b"1\n"
    assert "another version" in quorate.error("znode", "set", "/app/a/b", "three", "--version", "0")
    data, stat = kazoo.get("/app/a/b")
    (found,) = quorate.json("znode", "get", "/app/a/b")
    assert (data, found["value"], found["version"], found["mzxid"]) == (b"two", "two", 1, stat.mzxid)
    assert quorate.json("znode", "create", "/app/job-", "--sequential") == [{"path": "/app/job-0000000001"}]
    assert quorate.json("znode", "set", "/app/a-z", "new", "--create") == [{"path": "/app/a-z", "version": 0}]
    assert ["/app"] in quorate.rows("znode", "list")
    assert quorate.output("znode", "list", "/app", "-R") == b"/app/a\n/app/a/b\n/app/a-z\n/app/job-0000000001\n"
    assert quorate.error("znode", "delete", "/app") == "cannot delete znode /app: it has children"
    assert quorate.output("znode", "delete", "/app", "-R") == b""
    assert kazoo.exists("/app") is None
    for action in ("get", "describe", "list", "delete"):
        assert quorate.error("znode", action, "/app").endswith("znode /app: it does not exist")
    assert "is not a znode path" in quorate.error("znode", "get", "app", status=2)


def test_binary_data_is_exact_except_on_a_terminal(kazoo: KazooClient, quorate: Commands) -> None:
    data = ESCAPES.encode() + bytes(range(256))
    quorate.piped(data, "znode", "create", "/binary", "-")
    assert kazoo.get("/binary")[0] == quorate.output("znode", "get", "/binary") == data
    assert b64decode(quorate.json("znode", "get", "/binary")[0]["value_base64"]) == data
    assert quorate.on_terminal("znode", "get", "/binary").replace("\n", "").replace("\t", "").isprintable()


def test_chroot_is_applied(kazoo: KazooClient, address: str) -> None:
    kazoo.create("/jail", b"root")
    jailed = Commands("--address", f"{address}/jail", "--timeout", str(TIMEOUT_S))
    assert jailed.output("znode", "create", "/inside") == jailed.output("znode", "list") == b"/inside\n"
    assert (kazoo.get_children("/jail"), jailed.output("znode", "get", "/")) == (["inside"], b"root")


def test_watch_prints_the_znodes_and_then_their_changes(kazoo: KazooClient, address: str) -> None:
    kazoo.create("/root/watched", b"first", makepath=True)
    jailed = Commands("--address", f"{address}/root", "--timeout", str(TIMEOUT_S))
    (found,) = jailed.json("znode", "watch", "/watched", "--count", "1")
    assert (found["event"], found["path"], found["znode"]["value"]) == ("exists", "/watched", "first")
    command = jailed.command("znode", "watch", "/watched", "--recursive", "--count", "4")
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as watcher:
        try:
            assert watcher.stdout is not None
            assert watcher.stdout.readline() == "exists\t/watched\tversion 0\tfirst\n"
            kazoo.create("/root/watched-not")
            kazoo.create("/root/watched/hidden", acl=[make_digest_acl("alice", "secret", read=True)])
            kazoo.create("/root/watched/child", b"new")
            assert watcher.stdout.readline() == "created\t/watched/child\tversion 0\tnew\n"
            kazoo.set("/root/watched", b"second")
            assert watcher.stdout.readline() == "changed\t/watched\tversion 1\tsecond\n"
            kazoo.delete("/root/watched/child")
            assert (watcher.stdout.read(), watcher.wait(TIMEOUT_S)) == ("deleted\t/watched/child\n", 0)
        finally:
            watcher.kill()
    assert "the ACL does not permit it" in jailed.error("znode", "watch", "/watched/hidden")


def test_acl_requires_the_digest_login(kazoo: KazooClient, quorate: Commands, tmp_path: Path) -> None:
    kazoo.create("/private", b"hidden", [make_digest_acl("alice", "secret", read=True, admin=True)])
    assert quorate.error("znode", "get", "/private") == "cannot read znode /private: the ACL does not permit it"
    assert ["/private"] in quorate.rows("znode", "list", "-R")
    (tmp_path / "password").write_text("secret\n")
    login = ("--user", "alice", "--password-file", str(tmp_path / "password"))
    assert quorate.output("znode", "get", "/private", *login) == b"hidden"
    (entry,) = quorate.json("znode", "describe", "/private", *login)[0]["acl"]
    assert (entry["scheme"], entry["id"].partition(":")[0], entry["permissions"]) == ("digest", "alice", "ra")
    assert ["data_length", "6"] in quorate.rows("znode", "describe", "/private", *login)
