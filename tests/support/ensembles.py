"""ZooKeeper ensembles for tests, with Quorate members, Apache members or both, on free ports.

    with Ensemble(["quorate"] * 3, tmp_path) as ensemble:
        client = KazooClient(ensemble.addresses)

A member's kind is "quorate", "apache" (3.10) or "apache-3.8". An ensemble of one member is a standalone server.
"""

import shutil
import signal
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType

import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import (
    SMALL_JAVA,
    ServerProcess,
    apache_command,
    four_letter_word,
    free_ports,
    quorate_command,
    wait_until,
    why_no_apache,
)
from tests.support.zookeeper_wire import APACHE_PORTS

OURS = "quorate"
THEIRS = "apache"
THEIRS_3_8 = "apache-3.8"
THEIRS_IN_COMPAT = [OURS, pytest.param(THEIRS, marks=pytest.mark.compat)]
"""Parameters for an integration test that also runs on Apache's servers, in `make test-compat`."""
THEIRS_IN_SOAK = [OURS, pytest.param(THEIRS, marks=pytest.mark.soak)]
"""Parameters for a fixture whose tests are too slow to run twice in CI."""


SETTINGS = {"tickTime": "2000", "initLimit": "10", "syncLimit": "5", "4lw.commands.whitelist": "*"}


class Member:
    """One member of an ensemble, with its process, data directory and ports."""

    def __init__(self, ensemble: Ensemble, sid: int, kind: str, host: str, prefix: list[str] | None) -> None:
        self.sid = sid
        self.kind = kind
        self.host = host
        self.folder = ensemble.folder / str(sid)
        self.folder.mkdir(parents=True)
        self.config = ensemble.folder / f"{sid}.cfg"
        self.client_port, self.quorum_port, self.election_port = free_ports(3)
        self.process = ServerProcess(ensemble.command(kind, self.config), ensemble.folder / f"{sid}.log", prefix)

    @property
    def address(self) -> str:
        return f"{self.host}:{self.client_port}"

    def configure(self, settings: dict[str, str]) -> None:
        lines = [f"{key}={value}" for key, value in settings.items()]
        self.config.write_text("\n".join([f"dataDir={self.folder}", f"clientPort={self.client_port}", *lines, ""]))
        (self.folder / "myid").write_text(f"{self.sid}\n")

    def start(self) -> None:
        (APACHE_PORTS.add if self.kind != OURS else APACHE_PORTS.discard)(self.client_port)
        self.process.start()

    def kill(self) -> None:
        self.process.kill()

    def stop(self) -> int:
        return self.process.stop()

    def pause(self) -> None:
        self.process.signal(signal.SIGSTOP)

    def resume(self) -> None:
        self.process.signal(signal.SIGCONT)

    def wipe(self) -> None:
        """Empty the data directory of a stopped member, except for myid."""
        assert not self.process.alive
        shutil.rmtree(self.folder / "version-2", ignore_errors=True)

    def srvr(self) -> dict[str, str]:
        """Return the fields of the srvr command, or no fields while the member is not serving.

        The timeout is short because the member may be paused.
        """
        lines = four_letter_word(self.host, self.client_port, "srvr", timeout=2.0).splitlines()
        return dict(line.split(": ", 1) for line in lines if ": " in line)

    @property
    def mode(self) -> str:
        """One of "leader", "follower", "observer" and "standalone", or empty while the member is not serving."""
        return self.srvr().get("Mode", "")

    @property
    def zxid(self) -> int:
        return int(self.srvr().get("Zxid", "0x0"), 16)

    def wait_serving(self) -> None:
        """Wait until the member serves clients.

        Raises:
            AssertionError: the process exited (the message has the end of its log), or did not serve in time.
        """

        def poll() -> bool:
            if not self.process.alive:
                raise AssertionError(f"member {self.sid} ({self.kind}) exited:\n{self.process.output()[-2000:]}")
            return bool(self.mode)

        wait_until(poll, TIMEOUT_S, f"member {self.sid} ({self.kind}) serves")


class Ensemble:
    """An ensemble of server processes.

    Args:
        settings: additional lines for every zoo.cfg.
        observers: the ids of the members that do not vote.
        properties: Java system properties for the Apache members.
        hosts: the address of each member, for use with network namespaces.
        prefixes: the command prefix that puts each member into its network namespace.
        sids: the member ids. The default is 1 to n.
    """

    def __init__(
        self,
        kinds: Sequence[str],
        folder: Path,
        settings: dict[str, str] | None = None,
        observers: Sequence[int] = (),
        properties: dict[str, str] | None = None,
        hosts: Sequence[str] = (),
        prefixes: Sequence[list[str]] = (),
        java_options: Sequence[str] = SMALL_JAVA,
        sids: Sequence[int] = (),
    ) -> None:
        if set(kinds) != {OURS} and (reason := why_no_apache()):
            pytest.skip(reason)
        self.folder = folder
        self.properties = properties or {}
        self.java_options = java_options
        self.members = [
            Member(
                self,
                sids[index] if sids else index + 1,
                kind,
                hosts[index] if hosts else "127.0.0.1",
                prefixes[index] if prefixes else None,
            )
            for index, kind in enumerate(kinds)
        ]
        servers: dict[str, str] = {}
        if len(self.members) > 1:
            for member in self.members:
                role = "observer" if member.sid in observers else "participant"
                servers[f"server.{member.sid}"] = f"{member.host}:{member.quorum_port}:{member.election_port}:{role}"
        for member in self.members:
            peer = {"peerType": "observer"} if member.sid in observers else {}
            admin = {"admin.enableServer": "false"}
            member.configure({**SETTINGS, **admin, **(settings or {}), **servers, **peer})

    def command(self, kind: str, config: Path) -> list[str]:
        if kind == OURS:
            return quorate_command(config)
        return apache_command(config, self.properties, self.java_options, old=kind == THEIRS_3_8)

    def replace(self, member: Member, kind: str) -> None:
        """Replace a stopped member with a server of another kind that uses the same configuration and data."""
        assert not member.process.alive
        member.kind = kind
        member.process = ServerProcess(self.command(kind, member.config), member.process.log)

    def __enter__(self) -> Ensemble:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def start(self) -> None:
        """Start every stopped member and wait until all members serve."""
        try:
            for member in self.members:
                if not member.process.alive:
                    member.start()
            for member in self.members:
                member.wait_serving()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        for member in self.members:
            member.resume()
            member.process.signal(signal.SIGTERM)
        for member in self.members:
            member.stop()

    def member(self, sid: int) -> Member:
        return next(member for member in self.members if member.sid == sid)

    @property
    def addresses(self) -> str:
        """The connect string with the client addresses of all members."""
        return ",".join(member.address for member in self.members)

    def leader(self) -> Member:
        """Wait for a leader and return it."""
        found: list[Member] = []

        def poll() -> bool:
            found[:] = [member for member in self.members if member.process.alive and member.mode == "leader"]
            return bool(found)

        wait_until(poll, TIMEOUT_S, "a leader")
        return found[0]

    def wait_converged(self, seconds: float = TIMEOUT_S) -> None:
        """Wait until all running members serve and have applied the same last zxid."""
        wait_until(
            lambda: (
                len({member.zxid if member.mode else -member.sid for member in self.members if member.process.alive})
                == 1
            ),
            seconds,
            "all members have the same last zxid",
        )
