"""A key-value store cluster with one process per member, started as a user would start it."""

import json
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any

from tests.support.kv_status import agreed_leader, group_status
from tests.support.limits import TIMEOUT_S
from tests.support.namespaces import Network
from tests.support.processes import free_ports, wait_until

from quorate.clients.kv.aio import Client as AsyncClient
from quorate.clients.kv.errors import KvError
from quorate.clients.kv.sync import Client
from quorate.node.store import config, directory
from quorate.servers.kv.protocol import coordinator_auth, wire

KEY = "0123456789abcdef" * 4
"""The cluster key. Each member has its own copy in a file."""


def format_store(file: Path, *, joins: bool = False) -> None:
    """Do what `quorate format kv` does, without the cost of a process."""
    directory.create(config.load(str(file)), joins=joins)


def prove(sock: socket.socket, key: bytes) -> None:
    """Authenticate a new connection to a member's client port as a transaction coordinator."""
    frames = wire.Frames()

    def request(op: int, body: bytes) -> bytes:
        sock.sendall(wire.request(0, op, body))
        while not (responses := frames.feed(data := sock.recv(1 << 16))):
            if not data:
                raise ConnectionResetError
        ((_, status, response),) = responses
        assert status == wire.DONE, response
        return response

    hello = json.loads(request(wire.HELLO, wire.MAGIC + bytes((wire.VERSION,))))
    request(wire.PROVE, coordinator_auth.proof(key, bytes.fromhex(hello["challenge"])))


class KvCluster:
    """A cluster of member processes.

    Args:
        members: The initial number of members.
        spare: The number of additional members to reserve ports for.
        settings: Lines for the ``[kv]`` table.
        network: The network namespaces to run the members in, one each.
        fronts: The advertised client address of each member that is behind a proxy.
        tls: The ``[tls]`` table, and the SSL context for clients.
        prefix: Arguments to put before each member's command.
    """

    def __init__(
        self,
        folder: Path,
        members: int = 3,
        *,
        spare: int = 0,
        settings: str = "",
        started: bool = True,
        network: Network | None = None,
        fronts: Mapping[int, str] | None = None,
        tls: tuple[str, ssl.SSLContext] | None = None,
        prefix: Sequence[str] = (),
    ) -> None:
        self.folder = folder
        self.tls = tls
        self.prefix = list(prefix)
        self.settings = settings
        self.size = members
        self.network = network
        self.fronts = dict(fronts or {})
        ports = free_ports(3 * (members + spare))
        self.ports = {sid: ports[3 * sid - 3 : 3 * sid] for sid in range(1, members + spare + 1)}
        """The peer, client and HTTP ports of each member."""
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        if started:
            for sid in range(1, members + 1):
                self.start(sid)
            self.wait()

    def __enter__(self) -> KvCluster:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    # ---- addresses

    def host(self, sid: int) -> str:
        return "127.0.0.1" if self.network is None else self.network.host(sid - 1)

    def client_address(self, sid: int) -> str:
        """Return the address on which the member listens for clients."""
        return f"{self.host(sid)}:{self.ports[sid][1]}"

    @property
    def addresses(self) -> list[str]:
        return [self.fronts.get(sid) or self.client_address(sid) for sid in range(1, self.size + 1)]

    def http(self, sid: int) -> str:
        return f"{self.host(sid)}:{self.ports[sid][2]}"

    def _addresses(self, sid: int) -> dict[str, str]:
        names = zip(("peer", "client", "http"), self.ports[sid], strict=True)
        found = {name: f"{self.host(sid)}:{port}" for name, port in names}
        return {**found, "client": self.fronts.get(sid) or found["client"]}

    def options(self, sid: int) -> list[str]:
        """Return the member's addresses as options of `quorate member add`."""
        return [word for name, address in self._addresses(sid).items() for word in (f"--{name}", address)]

    # ---- processes

    def configuration(self, sid: int) -> str:
        # Use the directory layout of `quorate up`, so that `quorate member` finds all members.
        lines = ["[node]", f"id = {sid}", f'data_dir = "kv/{sid}/data"', "[kv]", 'cluster = "test"']
        lines += [f'cluster_key = "{sid}.key"', self.settings]
        if sid in self.fronts:
            lines.append(f'listen.client = "{self.client_address(sid)}"')
        for other in sorted({*range(1, self.size + 1), sid}):
            addresses = [f'{name} = "{address}"' for name, address in self._addresses(other).items()]
            lines += ["[[kv.members]]", f"id = {other}", *addresses]
        if self.tls is not None:
            lines += ["[tls]", self.tls[0]]
        return "\n".join(lines) + "\n"

    def command(self, sid: int, *, join: bool = False) -> list[str]:
        """Write the member's key and configuration, and return the command that starts it.

        The first call formats a missing directory for a founder. With ``join``, each call formats it for a joiner.
        """
        key = self.folder / f"{sid}.key"
        if not key.exists():
            key.touch(0o600)
            key.write_text(KEY + "\n")
        file = self.folder / f"{sid}.toml"
        is_new = not file.exists()
        file.write_text(self.configuration(sid))
        if join or (is_new and not (self.folder / f"kv/{sid}/data").exists()):
            format_store(file, joins=join)
        prefix = self.prefix if self.network is None else self.network.prefix(sid - 1)
        return [*prefix, sys.executable, "-m", "quorate", "serve", str(file)]

    def start(self, sid: int, *, join: bool = False) -> None:
        command = self.command(sid, join=join)
        with open(self.folder / f"{sid}.log", "ab") as log:
            self.processes[sid] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self, sid: int, number: signal.Signals = signal.SIGKILL) -> None:
        process = self.processes.pop(sid)
        process.send_signal(number)
        process.wait(TIMEOUT_S)

    def signal(self, sid: int, number: signal.Signals) -> None:
        self.processes[sid].send_signal(number)

    def log(self, sid: int) -> str:
        return (self.folder / f"{sid}.log").read_text()

    def close(self) -> None:
        for process in self.processes.values():
            process.send_signal(signal.SIGCONT)
            process.terminate()
        for process in self.processes.values():
            try:
                process.wait(TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        self.processes.clear()

    # ---- clients

    def client(self, timeout: float = TIMEOUT_S) -> Client:
        return Client(self.addresses, timeout=timeout, tls=None if self.tls is None else self.tls[1])

    def async_client(self, timeout: float = TIMEOUT_S) -> AsyncClient:
        return AsyncClient(self.addresses, timeout=timeout, tls=None if self.tls is None else self.tls[1])

    def wait(self) -> None:
        """Wait until the cluster serves reads, which needs only a quorum, and until every running member listens."""
        with self.client() as client:
            client.get("nothing")
        for sid in self.processes:
            wait_until(partial(self._listens, sid), TIMEOUT_S, f"member {sid} listens")

    def _listens(self, sid: int) -> bool:
        """Return whether the HTTP port is open. A member opens it after its peer and client ports."""
        assert self.processes[sid].poll() is None, f"member {sid} has exited:\n{self.log(sid)}"
        with socket.socket() as probe:
            return probe.connect_ex((self.host(sid), self.ports[sid][2])) == 0

    def status(self, sid: int) -> dict[str, Any] | None:
        """Return the member's status, or None if the member does not respond."""
        return group_status(self.http(sid))

    def steady(self) -> int:
        """Wait until all running members agree on the leader, and return its ID."""
        return agreed_leader({sid: self.http(sid) for sid in self.processes})

    def leader(self) -> int:
        """Return the ID of the leader."""
        deadline = time.monotonic() + TIMEOUT_S
        with self.client() as client:
            while time.monotonic() < deadline:
                try:
                    leader = int(client.status()["leader"])
                except KvError:
                    continue
                if leader in self.processes:
                    return leader
        raise AssertionError("no leader was elected")
