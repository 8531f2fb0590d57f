"""The same requests to our sentinel and to Redis's own: the bytes that come back must be the same.

The scripts are in testdata/sentinel. A line is one request, in the words of redis-cli; ``;`` puts several into one write, ``=`` begins bytes that are sent as
they are, ``---`` opens a new connection. What two processes cannot have in common is masked (times, ids, ports, what buffers hold); what is different
on purpose is listed in DIFFERENT, each with its reason.
"""

import contextlib
import re
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest
from tests.faults.fuzz.sentinel_requests import request
from tests.support import soaking
from tests.support.processes import ROOT, ServerProcess, free_ports, wait_until

from quorate.sentinel.protocol import split_args
from quorate.sentinel.protocol.resp import command
from quorate.sentinel.server.command_table import ALL

CLOSED = b"<closed>"
SCRIPTS = Path(__file__).with_name("testdata")
REDIS = ROOT / ".deps" / "redis" / "bin" / "redis-sentinel"

DIFFERENT = {
    "sentinel config get announce-ip announce-port": "several names at once came with Redis 7.2",
    "sentinel config set a": "and with them the text about the use of CONFIG",
}
"""Requests with answers of their own."""
DRAWN = 300
INCOMPARABLE = {
    **dict.fromkeys(
        ("unsubscribe", "punsubscribe", "command", "command|info", "command|list", "acl|cat"),
        "the original has no order",
    ),
    **dict.fromkeys(("acl|list", "acl|getuser"), "Redis 7.0 puts the rules for commands in words of its own"),
    **dict.fromkeys(("info", "client|id", "acl|genpass"), "about this one process"),
    **dict.fromkeys(("client|reply", "client|pause", "shutdown"), "there may be no answer"),
    **dict.fromkeys(("command|docs", "sentinel|simulate-failure"), "texts of our own"),
    "acl|load": "some files end the original",
    "acl|save": "and it must not write them",
    "sentinel|config": "see DIFFERENT",
    "publish": "a hello with nonsense in it is taken by the original",
    "hello": "what follows is asked in both protocols, but not in turns",
}
"""Commands that are not drawn."""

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
    (rb"sentinel_total_tilt:0\r\n", b""),  # since Redis 8
    (rb"[$=]\d+\r\n# Sentinel", b"# Sentinel"),
]


class Talk:
    """A connection on which the end of each answer is known: every request is followed by one that no sentinel knows."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), 30)
        self._asked = 0

    def ask(self, request: bytes) -> bytes:
        self._asked += 1
        mark = f"end-{self._asked}"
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


def masked(answer: bytes) -> bytes:
    for pattern, mask in MASKS:
        answer = re.sub(pattern, mask, answer)
    return answer


def answers(port: int, lines: list[str]) -> list[bytes]:
    talk = Talk(port)
    found = []
    for line in lines:
        if line == "---":
            talk.close()
            talk = Talk(port)
            continue
        found.append(masked(talk.ask(encoded(line))))
    talk.close()
    return found


@pytest.fixture
def sentinels(tmp_path: Path) -> Iterator[tuple[int, int]]:
    """The ports of ours and the original, new ones for each script."""
    if not REDIS.exists():
        pytest.skip("needs Redis: run scripts/redis")
    ports = free_ports(2)
    processes = []
    for port, name, program in zip(
        ports, ("ours", "original"), ([sys.executable, "-m", "quorate", "sentinel"], [str(REDIS)]), strict=True
    ):
        folder = tmp_path / name
        folder.mkdir()
        (folder / "sentinel.conf").write_text(
            f"port {port}\nbind 127.0.0.1\ndir {folder}\nsentinel monitor mymaster 127.0.0.1 1 2\nsentinel down-after-milliseconds mymaster 1000000\n"
        )
        processes.append(ServerProcess([*program, str(folder / "sentinel.conf")], folder / "log"))

    def answering() -> bool:
        for port in ports:
            with contextlib.suppress(OSError):
                socket.create_connection(("127.0.0.1", port), 1).close()
                continue
            return False
        return True

    with contextlib.ExitStack() as stack:
        for process in processes:
            process.start()
            stack.callback(process.stop)
        wait_until(answering, 30, "both sentinels answer")
        yield ports[0], ports[1]


@pytest.mark.parametrize("name", sorted(path.stem for path in SCRIPTS.glob("*.txt")))
def test_the_bytes_are_the_same(sentinels: tuple[int, int], name: str) -> None:
    lines = [line for line in (SCRIPTS / f"{name}.txt").read_text().splitlines() if line and not line.startswith("#")]
    asked = [line for line in lines if line != "---"]
    ours, theirs = (answers(port, lines) for port in sentinels)
    different = [
        f"{line}\n    ours     {our!r}\n    original {their!r}"
        for line, our, their in zip(asked, ours, theirs, strict=True)
        if our != their and line not in DIFFERENT
    ]
    assert not different, "\n".join(different)


def comparable(words: list[bytes]) -> bool:
    name = b"|".join(words[: 2 if ALL[words[0].decode()].subcommands else 1]).decode("latin-1")
    found = ALL.get(name)
    # the original's texts end at a zero byte; with a short down time the moment would tell whether a master is down
    without = {b"help", b"\0", b"down-after-milliseconds"}
    return name not in INCOMPARABLE and (found is None or found.listed) and not without & set(words)


@pytest.mark.parametrize("protocol", ["2", "3"])
def test_drawn_requests_get_the_same_bytes(sentinels: tuple[int, int], protocol: str) -> None:
    random = Random(seed := soaking.seed())
    ours, theirs = map(Talk, sentinels)
    for talk in (ours, theirs):
        talk.ask(command("hello", protocol))
    for _ in range(DRAWN):
        words = request(random)
        if not comparable(words) or (protocol == "2" and b"subscribe" in words[0]):
            continue
        if words[0] == b"sentinel" and len(words) > 2 and random.random() < 0.6:
            words[2] = b"mymaster"
        answer = ours.ask(command(*words))
        assert masked(answer) == masked(theirs.ask(command(*words))), f"seed {seed}: {words}"
        if answer.endswith(CLOSED):
            ours, theirs = map(Talk, sentinels)
