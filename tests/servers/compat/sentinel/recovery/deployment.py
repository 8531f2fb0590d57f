"""One deployment of the differential test: its processes, its writer, and the measurement of each recovery."""

import contextlib
import re
import signal
import threading
import time
import urllib.request
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import count
from pathlib import Path

import redis
from tests.servers.faults.chaos.sentinel import writer
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until
from tests.support.redis import MASTER_NAME, OURS, STRICT, DataServer, Fleet, Node, SentinelNode, knows, pairs

DOWN_AFTER_MS = 2000
"""A stall of the whole machine that is this long causes TILT mode, and so no failover."""
FAILOVER_TIMEOUT_MS = 5000
POLL_SECONDS = 0.1
WRITE_PAUSE_SECONDS = 0.02
ALARM_SECONDS = 3.0
"""The time for which the health checks must ask for SENTINEL RECOVER before the operator runs it."""
PREFIX = "confirmed:"
ERRORS = (redis.RedisError, OSError)


class StuckError(Exception):
    """A deployment has not recovered within the time limit."""


@dataclass(frozen=True)
class Recovery:
    """The outcome of one situation in one deployment."""

    situation: str
    seconds: float
    """The time until there was one writable master with its replicas attached."""
    full_syncs: int
    lost: int
    """The number of confirmed writes that the master lacks, unless the operator has accepted their loss."""
    manual: bool
    """True if strict mode rightly asked for SENTINEL RECOVER."""

    def __str__(self) -> str:
        notes = [f"{self.lost} lost"] * bool(self.lost) + ["RECOVER"] * self.manual
        return ", ".join([f"{self.seconds:.1f} s", f"{self.full_syncs} full syncs", *notes])


class Deployment:
    """Three servers, three sentinels of one kind, and a client that confirms each of its writes with WAIT."""

    def __init__(
        self, folder: Path, kind: str, servers: str, settings: Mapping[str, str], timers: Mapping[str, int]
    ) -> None:
        """Write the configuration files. ``timers`` are the arguments of SENTINEL DEBUG."""
        self.kind = kind
        self.settings = settings
        self._ours = kind in (OURS, STRICT)
        self._timers = timers
        self.fleet = Fleet(
            folder,
            [kind] * 3,
            servers=servers,
            down_after_ms=DOWN_AFTER_MS,
            failover_timeout_ms=FAILOVER_TIMEOUT_MS,
            settings=settings,
            lines=lambda _: [f"sentinel metrics-port {free_ports(1)[0]}"] if self._ours else [],
        )
        self.master = self.fleet.servers[0]
        """The master after the last recovery."""
        self.down: set[Node] = set()
        """The nodes that are stopped, paused or unreachable."""
        self.retired: set[Node] = set()
        """The nodes among them that will not return."""
        self.ignored: set[Node] = set()
        """The servers that respond, but are not expected to be attached."""
        self.recoveries: list[Recovery] = []
        self.history: list[str] = []
        self._confirmed: list[str] = []
        self._lost: set[str] = set()
        self._full_syncs: dict[str, int] = {}

    @property
    def servers(self) -> list[DataServer]:
        return [one for one in self.fleet.servers if one not in self.down | self.ignored]

    @property
    def replicas(self) -> list[DataServer]:
        return [one for one in self.servers if one is not self.master]

    @property
    def sentinels(self) -> list[SentinelNode]:
        return [one for one in self.fleet.sentinels if one not in self.down]

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        stopped = threading.Event()
        thread = threading.Thread(target=self._write, args=(stopped,), daemon=True)
        with self.fleet:
            for sentinel in self.sentinels:
                self._set_timers(sentinel)
            thread.start()
            try:
                yield
            finally:
                stopped.set()
                thread.join()

    def _write(self, stopped: threading.Event) -> None:
        keys = (f"{PREFIX}{number}" for number in count())
        while not stopped.wait(POLL_SECONDS):
            addresses = ",".join(f"{one.host}:{one.port}" for one in self.sentinels or self.fleet.sentinels)
            with contextlib.suppress(*ERRORS), writer.connect("sentinel", addresses) as client:
                while not stopped.wait(WRITE_PAUSE_SECONDS):
                    if writer.write(client, key := next(keys), 1):
                        self._confirmed.append(key)

    # ---- Processes

    def note(self, text: str) -> None:
        """Add a line to the history, with the time of day as in the logs."""
        self.history.append(f"{time.strftime('%H:%M:%S')}.{int(time.time() % 1 * 1000):03} {text}")

    def start(self, node: Node) -> None:
        """Start a node, and wait until it answers PING."""
        self.note(f"start {_name(node)}")
        node.process.command = node.command()
        node.start()
        self.down.discard(node)
        if isinstance(node, SentinelNode):
            self._set_timers(node)

    def _set_timers(self, sentinel: SentinelNode) -> None:
        if words := [word for timer in self._timers.items() for word in timer]:
            self.command(sentinel, "SENTINEL", "DEBUG", *words)

    def stop(self, node: Node, how: str = "SIGTERM") -> None:
        """Send a signal, and wait until the process has exited."""

        def exited() -> bool:
            if isinstance(node, DataServer):
                node.process.signal(signal.Signals[how])  # Redis ignores SIGTERM while it writes its first AOF.
            return not node.process.alive

        self.note(f"{how} {_name(node)}")
        self.down.add(node)
        node.process.signal(signal.Signals[how])
        wait_until(exited, TIMEOUT_S, f"{_name(node)} exits")

    def retire(self, node: Node) -> None:
        self.stop(node, "SIGKILL")
        self.retired.add(node)

    def command(self, node: Node, *words: str | int) -> None:
        """Repeat a command until it succeeds."""
        text = " ".join(map(str, words))[:80]
        wait_until(lambda: node.try_execute(*words) is not None, TIMEOUT_S, f"{_name(node)} accepts {text}")

    # ---- Recovery

    def settle(self, situation: str, undecidable: bool = False) -> None:
        """Wait until the deployment has recovered and is ready for the next operation, and record the outcome.

        Strict mode may ask for SENTINEL RECOVER instead, if no server has all confirmed writes. Every health check of
        every sentinel must then fail.

        Args:
            situation: What has just happened.
            undecidable: True if the sentinels cannot know which server has all confirmed writes. Strict mode may then
                ask for SENTINEL RECOVER although one has.

        Raises:
            StuckError: Neither has happened within the time limit.
        """
        self.note(situation)
        began = quiet_at = time.monotonic()
        recovered_at: float | None = None
        deadline, manual = began + TIMEOUT_S, False
        while True:
            # The limit applies to the start of a poll, so the last poll follows any stall of the machine.
            polled_at, confirmed = time.monotonic(), set(self._confirmed) - self._lost
            try:
                if problem := self._service_problem():
                    recovered_at = None
                else:
                    recovered_at = recovered_at or time.monotonic()
                    if not (problem := self._monitoring_problem()):
                        self._record(situation, recovered_at - began, confirmed, manual)
                        return
                if not self._asks_for_recovery():
                    quiet_at = polled_at
                elif polled_at - quiet_at > ALARM_SECONDS and self._recover(confirmed, undecidable):
                    deadline = deadline if manual else time.monotonic() + TIMEOUT_S
                    quiet_at, manual = time.monotonic(), True
            except ERRORS as error:
                problem = repr(error)
            if polled_at > deadline:
                raise StuckError(f"{situation}: {problem}")
            time.sleep(POLL_SECONDS)

    def _service_problem(self) -> str:
        """Return why there is not exactly one writable master with all replicas attached, or an empty string."""
        named = {sentinel.master_address() for sentinel in self.sentinels}
        master = next((server for server in self.servers if {server.address} == named), None)
        if master is None:
            return f"the sentinels name {named} as the master"
        self.master = master
        for replica in self.replicas:
            if not replica.follows(master.address):
                return f"{_name(replica)} is not attached to {_name(master)}"
        with master.client() as client:
            if not writer.write(client, "probe", len(self.replicas)):
                return f"not all replicas confirm a write to {_name(master)}"
        return ""

    def _monitoring_problem(self) -> str:
        """Return why a careful operator would not begin the next operation yet, or an empty string."""
        ports = {str(node.port) for node in self.down}
        for sentinel in self.sentinels:
            if not knows(sentinel, self.sentinels, self.replicas):
                return f"{_name(sentinel)} does not see all running nodes as healthy"
            for found in (*sentinel.replicas(), *sentinel.sentinels()):
                if found["port"] in ports and "s_down" not in found["flags"]:
                    return f"{_name(sentinel)} has not noticed that port {found['port']} is down"
        complete = self.down == self.retired
        for sentinel in self.sentinels:
            if self._ours and complete and any((alarms := _alarms(sentinel)).values()):
                return f"{_name(sentinel)} reports {alarms}"
            if sentinel.execute("INFO")["sentinel_tilt"]:
                return f"{_name(sentinel)} is in TILT mode"
        return self._agreement_problem() if self.fleet.strict and complete else ""

    def _agreement_problem(self) -> str:
        running = sorted(sentinel.execute("SENTINEL", "MYID") for sentinel in self.sentinels)
        for sentinel in self.sentinels:
            view: dict[str, object] = {**pairs(sentinel.execute("SENTINEL", "VOTERS", MASTER_NAME))}
            if view["voters"] != running or view["unreachable"]:
                return f"{_name(sentinel)} has the voters {view}"
        return ""

    def _asks_for_recovery(self) -> bool:
        """Return whether all health checks of all strict sentinels fail, and advise SENTINEL RECOVER."""
        return self.fleet.strict and all(
            all(alarms.values()) and "SENTINEL RECOVER" in alarms["CKQUORUM"] for alarms in map(_alarms, self.sentinels)
        )

    def _recover(self, confirmed: set[str], undecidable: bool) -> bool:
        """Name the server with the most data as the master. Return False if strict mode must recover by itself."""
        lacks = {server: confirmed - set(server.execute("KEYS", f"{PREFIX}*")) for server in self.servers}
        best = min(lacks, key=lambda server: (len(lacks[server]), server is not self.master))
        if not lacks[best] and not undecidable:
            return False
        self._lost |= lacks[best]
        reply = self.sentinels[0].try_execute("SENTINEL", "RECOVER", MASTER_NAME, *best.address)
        self.note(f"SENTINEL RECOVER {_name(best)}, which lacks {len(lacks[best])} writes: {reply}")
        return True

    def _record(self, situation: str, seconds: float, confirmed: set[str], manual: bool) -> None:
        with self.master.client() as client:
            # The write fails if the server has been demoted since the last check.
            _, keys = client.pipeline().set("probe", "x").keys(f"{PREFIX}*").execute()
        lost = confirmed - set(keys)
        counts = {info["run_id"]: info["sync_full"] for one in self.servers if (info := one.info("default"))}
        full_syncs = sum(total - self._full_syncs.get(run_id, 0) for run_id, total in counts.items())
        self._full_syncs |= counts
        self._lost |= lost
        self.recoveries.append(Recovery(situation, seconds, full_syncs, len(lost), manual))
        self.note(f"{_name(self.master)} is the master: {self.recoveries[-1]}")

    def await_confirmed_write(self) -> None:
        """Wait until the client has found the master, so that the next operation has a recent write to lose."""
        before = len(self._confirmed)
        wait_until(lambda: len(self._confirmed) > before, TIMEOUT_S, "the client confirms a write")

    def describe(self) -> list[str]:
        """Return the state of each running node, for the message of a failed test."""
        fields = ("role", "master_port", "master_link_status", "master_replid", "master_repl_offset")
        lines = [f"{_name(one)}: {[one.info().get(field) for field in fields]}" for one in self.servers]
        for sentinel in self.sentinels if self._ours else ():
            with contextlib.suppress(*ERRORS):
                alarms = {check: alarm or "OK" for check, alarm in _alarms(sentinel).items()}
                lines.append(f"{_name(sentinel)}: {alarms}")
        return lines


def _name(node: Node) -> str:
    return f"{node.folder.name} (port {node.port})"


def _alarms(sentinel: SentinelNode) -> dict[str, str]:
    """Return what each health check of a Quorate sentinel objects to. An empty string means that it passes."""
    alarms = {"CKQUORUM": ""}
    try:
        sentinel.execute("SENTINEL", "CKQUORUM", MASTER_NAME)
    except redis.ResponseError as error:
        alarms["CKQUORUM"] = str(error)
    status = sentinel.execute("INFO")["master0"]["status"]
    alarms["INFO"] = "" if status == "ok" else f"status={status}"
    (port,) = re.findall(r"metrics-port (\d+)", sentinel.config.read_text())
    with urllib.request.urlopen(f"http://{sentinel.host}:{port}/metrics", timeout=5) as response:
        metrics = response.read().decode()
    alarms["metrics"] = "".join(re.findall(r"^\w+_master_failover_possible\S* 0.0$", metrics, re.MULTILINE))
    return alarms
