"""A member that the supervisor forks is as separate from it, and from the others, as one that is executed."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
import redis
from tests.support.limits import TIMEOUT_S
from tests.support.processes import four_letter_word, wait_until
from tests.support.up import Up

SERVICES = "zookeeper=1,kv=1,kafka=1,sentinel=3"
NAMES = {f"quorate {name}" for name in ("zookeeper/1", "kv/1", "kafka/1", "sentinel/1", "sentinel/2", "sentinel/3")}


class Running:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.up = Up("--data-dir", str(folder), "--services", SERVICES, lines=5)
        self.addresses: dict[str, list[str]] = {}

    def members(self) -> dict[str, psutil.Process]:
        """Return the forked members by their names in the process list."""
        titles = {" ".join(member.cmdline()).strip(): member for member in self.up.members()}
        return {title: member for title, member in titles.items() if title in NAMES}


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    found = Running(tmp_path_factory.mktemp("forked"))
    try:
        found.addresses = found.up.services()
        yield found
    finally:
        found.up.end()


def descriptors(pid: int) -> dict[int, str]:
    found = {}
    for link in Path(f"/proc/{pid}/fd").iterdir():
        try:
            found[int(link.name)] = os.readlink(link)
        except FileNotFoundError:
            continue  # it was closed in the meantime
    return found


def check_separate(running: Running, title: str, member: psutil.Process) -> None:
    own = descriptors(member.pid)
    log = str(running.folder / title.split()[1] / "log")
    assert [own[0], own[1], own[2]] == [os.devnull, log, log]
    shared = set(own.values()) & set(descriptors(running.up.process.pid).values())
    # Each process has its own epoll instance, but they all have the same name.
    (lock,) = shared - {os.devnull, log, "anon_inode:[eventpoll]"}
    assert Path(lock).is_relative_to(running.folder)
    assert os.getpgid(member.pid) == member.pid
    # The C library blocks all signals for a moment while it starts a thread.
    status = Path(f"/proc/{member.pid}/status")
    wait_until(lambda: "SigBlk:\t0000000000000000" in status.read_text(), TIMEOUT_S, f"{title} blocks no signal")


def test_members_have_their_own_names_logs_and_descriptors(running: Running) -> None:
    members = running.members()
    assert members.keys() == NAMES
    for title, member in members.items():
        check_separate(running, title, member)


def test_members_draw_different_random_ids(running: Running) -> None:
    ids = set()
    for address in running.addresses["sentinel"]:
        with redis.Redis.from_url(f"redis://{address}") as sentinel:
            ids.add(sentinel.execute_command("SENTINEL", "MYID"))
    assert len(ids) == 3


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGTERM], ids=lambda number: number.name)
def test_a_signal_ends_only_that_member_and_its_successor_is_separate(running: Running, number: signal.Signals) -> None:
    def serves() -> bool:
        host, _, port = running.addresses["zookeeper"][0].partition(":")
        try:
            return "Mode: " in four_letter_word(host, int(port), "srvr")
        except OSError:
            return False

    title, before = "quorate zookeeper/1", running.members()
    ended = before.pop(title)
    ended.send_signal(number)
    wait_until(lambda: not ended.is_running() and serves(), TIMEOUT_S, "the restart")
    after = running.members()
    check_separate(running, title, after.pop(title))
    assert after == before
