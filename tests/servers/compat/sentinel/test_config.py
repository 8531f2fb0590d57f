"""Quorate and redis-sentinel accept and interpret the same configuration files, including each other's rewrites."""

import re
import subprocess
import sys
import time
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.recordings import Recording
from tests.support.redis import REDIS, REDIS_8, VALKEY, DataServer, SentinelNode, sentinel_command, why_no

from quorate.errors import ConfigError
from quorate.servers.sentinel.config import directives
from quorate.servers.sentinel.config.file import ConfigFile, load
from quorate.servers.sentinel.server.users import Users

ID = "0123456789abcdef0123456789abcdef01234567"
MONITOR = "sentinel monitor m 127.0.0.1 9 2"

ACCEPTED = [
    "",
    MONITOR,
    f"sentinel parallel-syncs m 3\n{MONITOR}",
    f"{MONITOR}\nsentinel monitor n ::1 9 1\nsentinel config-epoch n 12\nsentinel leader-epoch n 13",
    f"{MONITOR}\nSentinel Down-After-Milliseconds m 1234\n\tsentinel  failover-timeout   m 99",
    f"{MONITOR}\nsentinel known-replica m 127.0.0.1 10\nsentinel known-slave m 127.0.0.1 11",
    f"{MONITOR}\nsentinel known-sentinel m 127.0.0.1 12 {ID}\nsentinel known-sentinel m 127.0.0.1 13",
    f"{MONITOR}\nsentinel rename-command m CONFIG guessme\nsentinel notification-script m /bin/true",
    "sentinel announce-ip 10.0.0.1\nsentinel announce-port 5\nsentinel current-epoch 7\nsentinel myid " + ID,
    "sentinel resolve-hostnames yes\nsentinel monitor m localhost 9 1",
    f"{MONITOR}\nsentinel known-replica m 0:0::01 10\nsentinel known-sentinel m 127.0.0.1 12 {'Z-' * 20}",
    "sentinel deny-scripts-reconfig no\nsentinel announce-hostnames yes",
    'save ""\nmaxmemory 100mb\nappendonly no\nhz 10\nrepl-diskless-sync-delay 0\nenable-debug-command yes',
    "loglevel verbose\ntimeout 5\nmaxclients 100\nprotected-mode no\ntcp-keepalive 0\nBIND 127.0.0.1 -::1",
    "user default on nopass ~* &* +@all\nuser admin on >secret ~* +@all",
    "requirepass 'a b'\nacllog-max-len 5\nacl-pubsub-default allchannels",
]
QUOTED = [
    f"{MONITOR}\nsentinel auth-pass m \"a b\\x41\\n\"\nsentinel auth-user m 'it\\'s'",
    'sentinel sentinel-user ""\nsentinel sentinel-pass "x y"',
]
"""Redis 7.0 and Valkey 9.1.0 rewrite these values without quotes, and then fail to start on the result."""
REJECTED = [
    'requirepass "a',
    "nonsense 1",
    "port",
    "port 1 2",
    "port 66666",
    "protected-mode maybe",
    "loglevel loud",
    "dir /nowhere",
    "include /nowhere",
    "sentinel nonsense 1",
    "sentinel monitor m 127.0.0.1 9",
    "sentinel monitor m 127.0.0.1 9 0",
    "sentinel monitor m 127.0.0.1 99999 1",
    "sentinel monitor m no.such.host.invalid 9 1",
    f"{MONITOR}\n{MONITOR}",
    "sentinel parallel-syncs m 3",
    f"{MONITOR}\nsentinel down-after-milliseconds m 0",
    f"{MONITOR}\nsentinel notification-script m /nowhere",
    f"{MONITOR}\nsentinel rename-command m A B\nsentinel rename-command m A C",
    f"{MONITOR}\nsentinel known-replica m localhost 10",
    f"{MONITOR}\nsentinel known-sentinel m localhost 10 {ID}",
    "sentinel myid abc",
    "sentinel resolve-hostnames maybe",
]


def started(path: Path, kind: str) -> bool:
    """Return whether the program starts on the file, which it shows by rewriting the file."""
    before = path.read_text()
    with subprocess.Popen(
        [*sentinel_command(kind, path), "--port", "0", "--unixsocket", "socket"],
        cwd=path.parent, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
    ) as process:  # fmt: skip
        try:
            deadline = time.monotonic() + TIMEOUT_S
            while process.poll() is None:
                assert time.monotonic() < deadline
                if path.read_text() != before:
                    return True
                time.sleep(0.005)
            return False
        finally:
            process.kill()


@pytest.fixture(params=[REDIS, REDIS_8, VALKEY])
def kind(request: pytest.FixtureRequest) -> str:
    missing = why_no(request.param)
    if missing:
        pytest.skip(missing)
    return str(request.param)


def loaded(path: Path) -> ConfigFile | None:
    try:
        return load(str(path))
    except ConfigError:
        return None


@pytest.mark.parametrize("text", [*ACCEPTED, *QUOTED])
def test_both_accept_the_file_and_each_others_rewrite(tmp_path: Path, kind: str, text: str) -> None:
    path = tmp_path / "sentinel.conf"
    # Without an ID, the sentinel rewrites the file immediately.
    path.write_text(text.replace(f"sentinel myid {ID}", "") + "\n")
    ours = loaded(path)
    assert ours is not None
    assert started(path, kind)
    theirs = loaded(path)
    assert theirs is not None or text in QUOTED
    for one in (ours, theirs or ours):
        Users(one.config)
        one.config.my_id = ID
        one.config.directory = ""
        one.config.users.clear()
        one.config.warnings.clear()
        one.config.port, one.config.bind, one.config.protected_mode = 0, (), False
        one.config.masters = dict(sorted(one.config.masters.items()))
        for master in one.config.masters.values():
            master.replicas.sort()
            # A resolved host name is saved as its address, unless announce-hostnames is on.
            master.host = master.host.replace("localhost", "127.0.0.1").replace("::1", "127.0.0.1")
    assert theirs is None or ours.config == theirs.config
    path.write_text(ours.render(ours.config).replace(f"sentinel myid {ID}\n", ""))
    assert started(path, kind)


@pytest.mark.parametrize("text", REJECTED)
def test_both_reject_an_invalid_file(recording: Recording, tmp_path: Path, kind: str, text: str) -> None:
    path = tmp_path / "sentinel.conf"
    path.write_text(text + "\n")
    assert loaded(path) is None
    # Redis 8 takes an unknown directive for the setting of a module, and a sentinel loads no modules.
    assert recording.responses(lambda: started(path, kind)) == ((kind, text) == (REDIS_8, "nonsense 1"))


def directives_of(kind: str, folder: Path) -> list[str]:
    server = DataServer(folder / "server", kind)
    # CONFIG GET shows a hidden directive only by its exact name, so ask for every name-like string of the program.
    found = re.findall(rb"(?<=\0)[a-z0-9_]++(?>(?:-[a-z0-9_]++)+)(?=\0)", Path(server.command()[0]).read_bytes())
    try:
        server.start()
        with server.client() as client:
            return sorted(client.config_get("*", *{name.decode() for name in found}))
    finally:
        server.kill()


def test_every_directive_of_the_original_is_known(recording: Recording, tmp_path: Path, kind: str) -> None:
    names = recording.responses(lambda: directives_of(kind, tmp_path))
    assert len(names) > 150
    assert set(names) - directives.KNOWN == set()


def test_users_mean_the_same_as_in_the_original(tmp_path: Path, kind: str) -> None:
    """Quorate reads the users that the original saved, and the original then reads those that Quorate saved."""
    sentinel = SentinelNode(tmp_path / "sentinel", kind)

    def users() -> list[list[str]]:
        # Redis 7.0 lists the rules of a user in random order.
        return [sorted(line.split()) for line in sentinel.execute("ACL", "LIST")]

    try:
        sentinel.start()
        with sentinel.client() as client:
            client.response_callbacks.clear()
            rules = [
                "on >a ~* &* +@all (+ping &a)",
                "%R",
                *(f"+@{category}" for category in client.execute_command("ACL", "CAT")),
                *(f"+{name}" for name in client.execute_command("COMMAND", "LIST")),
                *(["alldbs", "+@all resetdbs", "+@all db=2,1 (db=0)"] if kind == VALKEY else []),
            ]
            for index, rule in enumerate(rules):
                client.execute_command("ACL", "SETUSER", f"user{index}", *rule.split())
            client.execute_command("SENTINEL", "FLUSHCONFIG")
        sentinel.kill()
        sentinel.start()  # Redis 7.0 adds a flag to the users that it reads.
        expected = users()
        sentinel.kill()
        file = load(str(sentinel.config))
        Users(file.config).change("default", [])
        sentinel.config.write_text(file.render(file.config))
        assert "alldbs" not in sentinel.config.read_text()
        sentinel.start()
        assert users() == expected
    finally:
        sentinel.kill()


def test_config_error_is_reported_with_file_and_line(tmp_path: Path) -> None:
    path = tmp_path / "sentinel.conf"
    path.write_text(f"{MONITOR}\nsentinel parallel-syncs other 3\n")
    done = subprocess.run([sys.executable, "-m", "quorate", "sentinel", str(path)], capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr.startswith(f"quorate: {path}:2: sentinel parallel-syncs: No such master with specified name.")


@pytest.mark.parametrize("position", [0, 1], ids=["before the file", "after the file"])
def test_strict_config_refuses_a_directive_without_effect(tmp_path: Path, position: int) -> None:
    path = tmp_path / "sentinel.conf"
    path.write_text("unixsocket socket\n")
    words = [str(path)]
    words.insert(position, "--strict-config")
    command = [sys.executable, "-m", "quorate", "sentinel", *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 2
    assert done.stderr.startswith(f"quorate: {path}:1: unixsocket: has no effect")
