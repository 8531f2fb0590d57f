"""Quorate and redis-sentinel accept and interpret the same configuration files, including each other's rewrites."""

import subprocess
import sys
import time
from pathlib import Path

import pytest
from tests.support.redis import REDIS, VALKEY, sentinel_command, why_no

from quorate.errors import ConfigError
from quorate.sentinel.config.file import ConfigFile, load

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
    "sentinel myid abc",
    "sentinel resolve-hostnames maybe",
]


def started(path: Path, kind: str) -> bool:
    """Return whether the program starts on the file, which it shows by rewriting the file."""
    with subprocess.Popen(
        [*sentinel_command(kind, path), "--port", "0", "--unixsocket", "socket"],
        cwd=path.parent, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
    ) as process:  # fmt: skip
        try:
            deadline = time.monotonic() + 60
            before = path.read_text()
            while process.poll() is None:
                assert time.monotonic() < deadline
                if path.read_text() != before:
                    return True
                time.sleep(0.005)
            return False
        finally:
            process.kill()


@pytest.fixture(params=[REDIS, VALKEY])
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
def test_both_reject_an_invalid_file(tmp_path: Path, kind: str, text: str) -> None:
    path = tmp_path / "sentinel.conf"
    path.write_text(text + "\n")
    assert loaded(path) is None
    assert not started(path, kind)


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
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 2
    assert done.stderr.startswith(f"quorate: {path}:1: unixsocket: has no effect")
