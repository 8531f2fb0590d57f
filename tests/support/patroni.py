"""Runs PostgreSQL servers under Patroni, one in each network namespace.

Neither PostgreSQL nor Patroni runs as root, and another account may have no access to this Python. Each server
therefore runs in a user namespace that maps root to another user ID. It has root's access, and root owns its files.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType

import psycopg
from tests.support.databases import Postgres
from tests.support.namespaces import Network
from tests.support.processes import wait_until

TIMEOUT = 300.0
SCOPE = "test"
TTL, LOOP_WAIT, RETRY_TIMEOUT = 20, 10, 5
"""Times in seconds: Patroni's minimum TTL, and the longest other values that it accepts with that TTL.

These values make a partitioned primary demote itself as late as possible.
"""
_AS_NON_ROOT = ["unshare", "--user", "--map-user=1000", "--map-group=1000"]


def why_no_patroni() -> str:
    """Return the reason why Patroni cannot run here, or an empty string if it can."""
    if not Postgres.program("postgres"):
        return "PostgreSQL is not installed"
    tried = subprocess.run([*_AS_NON_ROOT, "true"], capture_output=True, text=True, check=False)
    return f"user namespaces cannot be made here: {tried.stderr.strip()}" if tried.returncode else ""


class Patroni:
    """A Patroni process in the network namespace ``index``. ``consul`` is the host:port of the store."""

    def __init__(self, network: Network, index: int, consul: str) -> None:
        self.index = index
        self.name = f"pg{index}"
        # The path of a Unix socket is limited to 107 bytes.
        self.folder = Path(tempfile.mkdtemp(prefix="quorate-"))
        self.host = host = network.host(index)
        store_host, port = consul.split(":")
        authentication = {role: {"username": "postgres"} for role in ("superuser", "replication", "rewind")}
        parameters = {
            "unix_socket_directories": str(self.folder),
            "fsync": "off",
            "shared_buffers": "16MB",
            "jit": "off",
        }
        configuration = {
            "scope": SCOPE,
            "name": self.name,
            "restapi": {"listen": f"{host}:8008", "connect_address": f"{host}:8008"},
            "consul": {"host": store_host, "port": int(port)},
            "bootstrap": {
                "dcs": {
                    "ttl": TTL,
                    "loop_wait": 1,
                    "retry_timeout": RETRY_TIMEOUT,
                    "postgresql": {"use_pg_rewind": True, "remove_data_directory_on_rewind_failure": True},
                },
                "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "data-checksums", "no-sync"],
            },
            "postgresql": {
                "listen": f"{host}:5432",
                "connect_address": f"{host}:5432",
                "data_dir": str(self.folder / "data"),
                "bin_dir": str(Path(Postgres.program("postgres")).parent),
                "pgpass": str(self.folder / "pgpass"),
                "authentication": authentication,
                "parameters": parameters,
                "pg_hba": ["local all all trust", "host all all all trust", "host replication all all trust"],
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
            },
        }
        file = self.folder / "patroni.yml"
        # JSON is valid YAML.
        file.write_text(json.dumps(configuration))
        command = [*network.prefix(index), *_AS_NON_ROOT, sys.executable, "-m", "patroni", str(file)]
        with open(self.folder / "log", "ab") as log:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    @property
    def log(self) -> str:
        """Patroni's latest log lines. PostgreSQL's lines are omitted; their timestamps have a decimal point."""
        lines = (self.folder / "log").read_text().splitlines()
        return "\n".join([line for line in lines if line[19:20] == ","][-40:])

    def connect(self) -> psycopg.Connection[tuple[object, ...]]:
        """Connect through the Unix socket, which works during a partition. Raises psycopg.Error."""
        return psycopg.connect(f"host={self.folder} user=postgres dbname=postgres connect_timeout=2", autocommit=True)

    def query_value(self, query: str) -> object:
        """Return the first value of the query's result, or None if the server does not respond."""
        try:
            with self.connect() as connection:
                row = connection.execute(query).fetchone()
                return None if row is None else row[0]
        except psycopg.Error:
            return None

    def terminate(self) -> None:
        """Send SIGTERM. ``close`` waits for the exit."""
        self._process.terminate()

    def close(self) -> None:
        self.terminate()
        try:
            self._process.wait(TIMEOUT)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        postmaster = self.folder / "data" / "postmaster.pid"
        if postmaster.exists():
            os.kill(int(postmaster.read_text().split()[0]), signal.SIGQUIT)
            while postmaster.exists():
                time.sleep(0.05)
        shutil.rmtree(self.folder, ignore_errors=True)


class PatroniCluster:
    """A Patroni cluster, which is ready once one member is the primary and the others replicate from it.

    ``members`` maps each member's namespace to the address of the store that it uses.
    """

    def __init__(self, network: Network, members: Mapping[int, str]) -> None:
        self.network = network
        self.members: list[Patroni] = []
        try:
            for index, consul in members.items():
                self.members.append(Patroni(network, index, consul))
                # A member that starts before there is a primary polls for one only every ten seconds.
                self.wait()
            # The short loop sped up the start. From now on, the primary polls the store as rarely as allowed.
            self._change({"loop_wait": LOOP_WAIT})
        except BaseException as error:
            self._attach_logs(error)
            self.close()
            raise

    def __enter__(self) -> PatroniCluster:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None:
            self._attach_logs(error)
        self.close()

    def _attach_logs(self, error: BaseException) -> None:
        for member in self.members:
            error.add_note(f"{member.name}:\n{member.log}")

    def _change(self, settings: dict[str, int]) -> None:
        request = urllib.request.Request(
            f"http://{self.primary().host}:8008/config", json.dumps(settings).encode(), method="PATCH"
        )
        with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
            response.read()

    def primary(self) -> Patroni:
        found = [member for member in self.members if member.query_value("select not pg_is_in_recovery()") is True]
        assert len(found) == 1, f"primaries: {[member.name for member in found]}"
        return found[0]

    def wait(self) -> None:
        """Wait until all other members replicate from the primary.

        A member that is still copying its base backup also streams, but it replays nothing.
        """
        following = "select count(*) from pg_stat_replication where state = 'streaming' and replay_lsn is not null"
        others = len(self.members) - 1
        wait_until(
            lambda: any(member.query_value(following) == others for member in self.members),
            TIMEOUT,
            "one member leads and the others follow it",
        )

    def close(self) -> None:
        for member in self.members:
            member.terminate()
        for member in self.members:
            member.close()


class Writers:
    """One thread per member, which writes as often as it can, primary or not, and records each success."""

    def __init__(self, cluster: PatroniCluster) -> None:
        self.writes: dict[str, list[tuple[float, float]]] = {member.name: [] for member in cluster.members}
        """The start and end time of each successful write, by member."""
        self._stopped = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(member,)) for member in cluster.members]
        with cluster.primary().connect() as connection:
            connection.execute("create table if not exists written (at timestamptz)")

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join()

    def _write(self, member: Patroni) -> None:
        writes = self.writes[member.name]
        while not self._stopped.is_set():
            try:
                with member.connect() as connection:
                    while not self._stopped.wait(0.01):
                        began = time.monotonic()
                        connection.execute("insert into written values (now())")
                        writes.append((began, time.monotonic()))
            except psycopg.Error:
                self._stopped.wait(0.05)

    def last(self, member: Patroni) -> float:
        """Return the start time of the member's last successful write, or 0 if there is none."""
        return max((began for began, _ in self.writes[member.name]), default=0.0)

    def first(self, member: Patroni, after: float) -> float:
        """Return the end time of the first successful write that began after ``after``, or 0 if there is none."""
        return min((ended for began, ended in self.writes[member.name] if began > after), default=0.0)
