"""Quorate and redis-sentinel return the same bytes for the same requests.

The scripts are in testdata/. Each line is one request in redis-cli syntax. ``;`` joins several requests into one write,
``=`` starts raw bytes, and ``---`` opens a new connection. Values that differ between any two processes are masked:
times, IDs, ports and buffer sizes. DIFFERENT lists the intended differences with their reasons.
"""

import contextlib
import re
import socket
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import pytest
from tests.servers.faults.fuzz.sentinel_requests import request
from tests.support import soaking
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, ServerProcess, free_ports, wait_until
from tests.support.recordings import Recording

from quorate.servers.sentinel.protocol import split_args
from quorate.servers.sentinel.protocol.resp import command
from quorate.servers.sentinel.server.command_table import ALL

CLOSED = b"<closed>"
SCRIPTS = Path(__file__).with_name("testdata")
REDIS = ROOT / ".deps" / "redis" / "bin" / "redis-sentinel"

DIFFERENT = {
    "sentinel config get announce-ip announce-port": "Redis 7.2 added support for several names",
    "sentinel config set a": "the usage message of CONFIG changed at the same time",
}
"""The requests whose replies differ on purpose."""
RANDOM_REQUESTS = 300
INCOMPARABLE = {
    **dict.fromkeys(
        ("unsubscribe", "punsubscribe", "command", "command|info", "command|list", "acl|cat"),
        "Redis replies in no defined order",
    ),
    **dict.fromkeys(("acl|list", "acl|getuser"), "Redis 7.0 rewrites the command rules"),
    **dict.fromkeys(("info", "client|id", "acl|genpass"), "the reply is specific to the process"),
    **dict.fromkeys(("client|reply", "client|pause", "shutdown"), "there may be no reply"),
    **dict.fromkeys(("command|docs", "sentinel|simulate-failure"), "Quorate has its own help texts"),
    "acl|load": "some files make Redis exit",
    "acl|save": "Redis must not write those files",
    "sentinel|config": "see DIFFERENT",
    "publish": "Redis accepts malformed hello messages",
    "hello": "each protocol is tested in a separate run",
}
"""The commands that are excluded from random requests, with the reasons."""

MASKS = [
    (rb"\b[0-9a-f]{40}\b", b"<id>"),
    (rb"(\$2\r\nid\r\n):\d+", rb"\1:<n>"),
    (rb"\b(id|fd|addr|laddr|age|idle|qbuf|qbuf-free|argv-mem|multi-mem|rbs|rbp|omem|tot-mem)=[^ ]*", rb"\1=<n>"),
    (rb"[$=]\d+\r\n(txt:)?id=", rb"\1id="),
    (rb"(age-seconds\r\n)(\$\d+\r\n|,)[\d.e-]+", rb"\1<n>"),
    (
        rb"((last-hello-message|last-ping-sent|last-ok-ping-reply|last-ping-reply|role-reported-time|link-pending-commands)\r\n)\$\d+\r\n\d+",
        rb"\1<n>",
    ),
    (rb"sentinel_total_tilt:0\r\n", b""),  # Redis 8 added this field.
    (rb"[$=]\d+\r\n# Sentinel", b"# Sentinel"),
]

Transcript = list[tuple[str, bytes]]
"""Each request, with its masked reply."""


class Connection:
    """A connection that finds the end of each reply by following every request with an unknown command."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self._count = 0

    def execute(self, request: bytes) -> bytes:
        self._count += 1
        mark = f"end-{self._count}"
        end = f"-ERR unknown command '{mark}', with args beginning with: \r\n".encode()
        data = b""
        with contextlib.suppress(ConnectionError):
            self._socket.sendall(request + command(mark))
            while not data.endswith(end):
                piece = self._socket.recv(1 << 16)
                if not piece:
                    return data + CLOSED
                data += piece
            return data[: -len(end)]
        return data + CLOSED

    def close(self) -> None:
        self._socket.close()


def encoded(line: str) -> bytes:
    if line.startswith("="):
        return line[1:].encode().decode("unicode_escape").encode("latin-1")
    requests = []
    for part in line.split(" ; "):
        words = split_args.words(part)
        assert words, f"not a request: {line!r}"
        requests.append(command(*words))
    return b"".join(requests)


def masked(reply: bytes) -> bytes:
    for pattern, mask in MASKS:
        reply = re.sub(pattern, mask, reply)
    return reply


def replies(port: int, lines: list[str]) -> Transcript:
    connection = Connection(port)
    found = []
    for line in lines:
        if line == "---":
            connection.close()
            connection = Connection(port)
            continue
        found.append((line, masked(connection.execute(encoded(line)))))
    connection.close()
    return found


@contextlib.contextmanager
def running(program: list[str], folder: Path) -> Iterator[int]:
    """Run a new sentinel, and yield its port."""
    (port,) = free_ports(1)
    folder.mkdir()
    (folder / "sentinel.conf").write_text(
        f"port {port}\nbind 127.0.0.1\ndir {folder}\nsentinel monitor mymaster 127.0.0.1 1 2\nsentinel "
        "down-after-milliseconds mymaster 1000000\n"
    )
    process = ServerProcess([*program, str(folder / "sentinel.conf")], folder / "log")

    def settled() -> bool:
        # redis-sentinel omits the flag while its first attempt to connect to the master is pending.
        with contextlib.suppress(OSError), contextlib.closing(Connection(port)) as connection:
            return b"master,disconnected" in connection.execute(command("sentinel", "masters"))
        return False

    process.start()
    try:
        wait_until(settled, TIMEOUT_S, "the sentinel has failed to reach the master")
        yield port
    finally:
        process.stop()


def of_both(requests: Callable[[int], Transcript], recording: Recording, folder: Path) -> tuple[Transcript, Transcript]:
    """Return the transcripts of a new Quorate sentinel and a new redis-sentinel. ``requests`` gets the port."""

    def original() -> Transcript:
        if not REDIS.exists():
            pytest.skip("needs Redis: run scripts/deps/redis")
        with running([str(REDIS)], folder / "original") as port:
            return requests(port)

    with running([sys.executable, "-m", "quorate", "sentinel"], folder / "ours") as port:
        ours = requests(port)
    return ours, recording.responses(original)


@pytest.mark.parametrize("name", sorted(path.stem for path in SCRIPTS.glob("*.txt")))
def test_scripted_requests_get_identical_replies(name: str, recording: Recording, tmp_path: Path) -> None:
    lines = [line for line in (SCRIPTS / f"{name}.txt").read_text().splitlines() if line and not line.startswith("#")]
    ours, theirs = of_both(lambda port: replies(port, lines), recording, tmp_path)
    different = [
        f"{line}\n    ours     {our!r}\n    original {their!r}"
        for (line, our), (_, their) in zip(ours, theirs, strict=True)
        if our != their and line not in DIFFERENT
    ]
    assert not different, "\n".join(different)


def comparable(words: list[bytes]) -> bool:
    name = b"|".join(words[: 2 if ALL[words[0].decode()].subcommands else 1]).decode("latin-1")
    found = ALL.get(name)
    # Redis truncates its messages at a zero byte. With a short down time, the master's state would depend on timing.
    without = {b"help", b"\0", b"down-after-milliseconds"}
    if name in ("sentinel|set", "sentinel|monitor"):
        without.add(b"\r\n")  # Redis 8.8 and Quorate refuse control characters here.
    return name not in INCOMPARABLE and (found is None or found.listed) and not without & set(words)


def random_replies(port: int, protocol: str, seed: int) -> Transcript:
    random = Random(seed)
    connection = Connection(port)
    connection.execute(command("hello", protocol))
    found = []
    for _ in range(RANDOM_REQUESTS):
        words = request(random)
        if not comparable(words) or (protocol == "2" and b"subscribe" in words[0]):
            continue
        if words[0] == b"sentinel" and len(words) > 2 and random.random() < 0.6:
            words[2] = b"mymaster"
        reply = connection.execute(command(*words))
        found.append((" ".join(repr(word[:70])[1:] for word in words), masked(reply)))
        if reply.endswith(CLOSED):
            connection.close()
            connection = Connection(port)
    connection.close()
    return found


@pytest.mark.parametrize("protocol", ["2", "3"])
def test_random_requests_get_identical_replies(protocol: str, recording: Recording, tmp_path: Path) -> None:
    seed = soaking.seed()
    ours, theirs = of_both(lambda port: random_replies(port, protocol, seed), recording, tmp_path)
    for our, their in zip(ours, theirs, strict=True):
        assert our == their, f"seed {seed}"
