"""Tests that the process behind a connection is found, and that only the right ones can be killed."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from quorate.errors import UsageError
from quorate.faults import processes
from quorate.runtime.process import syscalls

pytestmark = [pytest.mark.slow, pytest.mark.skipif("/proc" in syscalls.missing(), reason="needs Linux")]

CLIENT = "import socket, sys; held = socket.create_connection(('127.0.0.1', int(sys.argv[1]))); sys.stdin.read()"
Address = tuple[str, int]


@contextmanager
def connected_child() -> Iterator[tuple[subprocess.Popen[bytes], Address, Address]]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        command = [sys.executable, "-IS", "-c", CLIENT, str(server.getsockname()[1])]
        with subprocess.Popen(command, stdin=subprocess.PIPE) as child, server.accept()[0] as connection:
            yield child, connection.getpeername(), connection.getsockname()


def test_sender_is_found_until_it_ends() -> None:
    with connected_child() as (child, peer, local):
        assert processes.pid_of(peer, local) == child.pid
        processes.kill(child.pid, peer, local, os.getpid(), os.getpid())
        assert child.poll() is None, "this process's parent stands for the supervisor, whose descendants are spared"
        child.kill()
        assert child.wait() == -signal.SIGKILL
        assert processes.pid_of(peer, local) == 0


def test_inherited_socket_belongs_to_the_parent() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[client.fileno()]):
            assert processes.pid_of(client.getsockname(), client.getpeername()) == os.getpid()
        assert processes.pid_of(server.getsockname(), ("127.0.0.1", 1)) == 0, "a listener is no connection"
        assert processes.pid_of(("?", 0), ("?", 0)) == 0


def test_only_proper_descendants_of_both_the_ancestor_and_the_owner_are_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    me, parent = os.getpid(), os.getppid()
    monkeypatch.setattr(os, "getppid", lambda: -1)  # There is no supervisor.
    with connected_child() as (child, peer, local), connected_child() as (other, _, _):
        for ancestor, owner in [(child.pid, me), (other.pid, me), (parent, me), (1, me), (me, other.pid), (me, 0)]:
            assert not processes.may_kill(child.pid, ancestor, owner)
        processes.kill(other.pid, peer, local, me, me)  # as if its id had been reused
        processes.kill(child.pid, peer, local, me, me)
        assert child.wait() == -signal.SIGKILL
    assert other.returncode == 0


def test_ancestor_must_be_the_owner_or_below_it() -> None:
    with connected_child() as (child, _, _):
        processes.check_ancestor(child.pid, os.getpid())
        processes.check_ancestor(child.pid, child.pid)
        with pytest.raises(UsageError, match=f"ancestor is 1, expected {child.pid}, which started the cluster"):
            processes.check_ancestor(1, child.pid)
        with pytest.raises(UsageError, match="this cluster is on its own"):
            processes.check_ancestor(child.pid, 0)
