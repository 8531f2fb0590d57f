"""The supervisor of ``quorate up``. It starts one child process for each member, and stops them together.

A child that dies is restarted. The supervisor waits on one selector for signals, including SIGCHLD, and for the
children's reports. Quorate's servers report their role on a socket (``runtime.process.sd_notify``); external programs
are polled.

Children cannot outlive the supervisor, because they are killed when it dies
(``runtime.process.pdeathsig``). Their storage survives that like any other crash.
"""

import math
import os
import selectors
import shutil
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext

from quorate.cluster.child import DOWN, FIRST_BACKOFF, NOT_SERVING, SILENT, STARTING, Child, RoleProbe
from quorate.cluster.console_launcher import ConsoleLauncher
from quorate.cluster.control import ControlServer
from quorate.cluster.launcher import Process, Proxied, launch
from quorate.cluster.member import MemberSpec
from quorate.cluster.status import Prober
from quorate.common.settings import JAVA_OPTIONS
from quorate.common.text_table import table
from quorate.common.time_units import MICROSECOND, MILLISECOND, SECOND
from quorate.errors import QuorateError
from quorate.runtime.process import pdeathsig, syscalls
from quorate.runtime.process.sd_notify import ELECTING, ELECTION, FAULTS, SOCKET, WATCHDOG

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
STOP_TIMEOUT = 10 * SECOND
"""Children that are still running this long after SIGTERM are killed."""
SILENT_AFTER = 3 * SECOND
"""A healthy child reports several times within this period. A silent one is considered hung."""
_LAST_BACKOFF = 10 * SECOND
_START_TRIES = 5
"""The supervisor gives up if a child dies this many times before the cluster is first ready."""
_SETTLE_TIME = 200 * MILLISECOND
"""Role changes within this period are shown together."""
_QUIET_START = 3 * SECOND
"""If start-up takes longer, the table is shown early, so that the user sees which children are not serving."""
_RESEND_INTERVAL = 200 * MILLISECOND
"""The interval for repeating SIGTERM to external programs.

Redis ignores the signal while it writes its first file (lab/upstream/redis_drops_sigterm.sh). Quorate's servers get it
only once, because a second signal makes them exit immediately.
"""
_PARENT_POLL_INTERVAL = 200 * MILLISECOND
"""The interval for checking whether the parent process is still alive."""
_MESSAGE_MAX = 4096
_PROBE_INTERVAL = 1 * SECOND
_PROBE_INTERVAL_FAST = 50 * MILLISECOND
"""The probe interval while the child is not serving yet."""
_PROBE_INTERVAL_START = 5 * MILLISECOND
"""The probe interval during start-up.

It is short because Redis's master, replicas and sentinels wait for each other.
"""
_USAGE_ERROR = 2
_IMAGE_PREFIXES = ("KAFKA_", "ZOO", "CONSUL_", "REDIS_", "EUREKA", "SPRING", "SERVER", "SECURITY", "QUORATE_SAFEGUARDS")
"""The prefixes of the variables that configure a server in a container."""
_FULL_BYTES = 1 << 16
"""With less free space than this, a log may lack its member's last lines."""


class Supervisor:
    """Starts ``members`` and keeps them running until a stop signal.

    ``ready`` is called once, when all are serving.
    """

    def __init__(
        self,
        title: str,
        members: Sequence[MemberSpec],
        lock: int,
        ready: Callable[[], None],
        stop_seconds: float = STOP_TIMEOUT / SECOND,
        *,
        control: str = "",
        network: bool = False,
        parent: int | None = None,
        owner: int = 0,
        console: ConsoleLauncher | None = None,
        repeat_table: bool = True,
        ready_seconds: float = math.inf,
    ) -> None:
        """Create a supervisor.

        Args:
            title: The heading of the status table.
            members: The servers to run.
            lock: A file descriptor that children inherit, so that its lock is held as long as any of them runs.
            ready: Called once, when all children are serving.
            stop_seconds: The time that children get to stop before they are killed.
            control: The file to which the control socket's path is written. If empty, there is no control socket.
            network: Whether to enable network and clock faults.
            parent: The PID of the parent process, if the cluster must stop when that process exits.
            owner: The PID of the process on whose behalf ``parent`` started the cluster, or 0.
            console: Starts the web console on demand.
            repeat_table: Whether to show the table after each change. Otherwise it is shown once, when all children are
                serving, and each later change is one line.
            ready_seconds: The time after which the start fails, unless all children are serving.
        """
        self._repeat_table = repeat_table
        self._ready_seconds = ready_seconds
        self._shown: dict[str, str] = {}
        """The role of each child in the last output."""
        self._console = console
        self._title = title
        self._children = children = [Child(member) for member in members]
        for child in children:
            child.after = [other for other in children if other.name in child.member.after]
        self._lock = lock
        self._ready: Callable[[], None] | None = ready
        self._selector = selectors.DefaultSelector()
        self._prober = Prober(self._selector)
        if any(child.role_probe is not None and child.role_probe.probe.tls for child in children):
            from quorate.cluster.status_tls import TlsProber

            self._prober = TlsProber(self._selector)
        self._sockets: dict[str, tuple[socket.socket, str]] = {}
        """The notification socket and its path, by child name."""
        self._stop_seconds = stop_seconds
        self._control_file = control
        self._network = network
        self._control: ControlServer | None = None
        self._parent = parent
        self._owner = owner or parent or 0
        self._stopping = False
        self._sigchld = False
        """True if a child may have ended since the children were last polled."""
        self._show_at: float | None = None
        self._started_at = time.monotonic()
        self._preexec = pdeathsig.die_with_parent()

    def run(self) -> int:
        """Run until a stop signal, and return 0. Raises QuorateError if the children cannot be started."""
        wake, waker = socket.socketpair()
        wake.setblocking(False)
        waker.setblocking(False)
        self._selector.register(wake, selectors.EVENT_READ, lambda _: _drain(wake))
        previous = {number: signal.signal(number, lambda *_: self._stop()) for number in STOP_SIGNALS}
        previous[signal.SIGCHLD] = signal.signal(signal.SIGCHLD, self._on_sigchld)
        signal.pthread_sigmask(signal.SIG_SETMASK, [])  # Unblock all signals, because the signal mask is inherited.
        old_waker = signal.set_wakeup_fd(waker.fileno(), warn_on_full_buffer=False)
        # Use a temporary directory, because the path of a unix socket must be short.
        folder = tempfile.TemporaryDirectory(prefix="quorate-", dir=syscalls.socket_folder_parent())
        try:
            if self._control_file:
                self._control = ControlServer(
                    self._children,
                    self._selector,
                    folder.name,
                    self._control_file,
                    self._network,
                    self._console.faults_api if self._console else {},
                    self._stop,
                    self._owner,
                )
            for index, child in enumerate(self._children):
                self._listen(child, os.path.join(folder.name, str(index)))
                if not child.held:
                    self._start(child)
            while not self._stopping:
                self._turn()
            return 0
        finally:
            if self._console is not None:
                self._console.close(self._selector)
            self._end_children()
            if self._control is not None:
                self._control.close()
            signal.set_wakeup_fd(old_waker)
            for number, handler in previous.items():
                signal.signal(number, handler)
            for listener, _ in self._sockets.values():
                listener.close()
            folder.cleanup()
            self._prober.close()
            self._selector.close()
            wake.close()
            waker.close()

    def _stop(self) -> None:
        self._stopping = True

    def _on_sigchld(self, number: int, frame: object) -> None:
        self._sigchld = True

    def _turn(self) -> None:
        if self._console is not None:
            self._console.poll(self._selector, self._preexec)
        self._wait(self._next_deadline())
        if self._parent not in (None, os.getppid()):
            self._stopping = True
            return
        self._prober.expire()
        sigchld = self._sigchld
        if sigchld:
            self._sigchld = False
        now = time.monotonic()
        for child in self._children:
            if child.role_probe is not None and child.process is not None and child.probe_at <= now:
                self._probe(child, child.role_probe, child.process)
            process = child.process
            if process is None:
                if child.restart_at <= now and not child.held:
                    self._start(child)
            elif sigchld and (status := process.poll()) is not None:
                if not self._stopping:
                    self._died(child, status)
            elif child.heard_at + SILENT_AFTER / SECOND <= now and child.reported_role != STARTING:
                self._set_role(child, SILENT)
        if self._ready is not None and all(child.role not in NOT_SERVING for child in self._children):
            ready, self._ready = self._ready, None
            self._show()
            ready()
        elif self._ready is not None and now >= self._started_at + self._ready_seconds:
            late = sorted((child for child in self._children if not child.serves), key=lambda child: child.held)
            raise QuorateError(
                f"not ready within {self._ready_seconds:g} s: {_roles(late)}; "
                f"the log {late[0].member.log} ends with: {_last_line(late[0].member.log)}"
            )
        elif self._show_at is not None and self._show_due(self._show_at) <= now:
            self._show()
        if self._control is not None:
            self._control.socket.poll()

    def _show_due(self, changed: float) -> float:
        return changed if self._ready is None else max(changed, self._started_at + _QUIET_START / SECOND)

    def _wait(self, deadline: float) -> None:
        for key, events in self._selector.select(max(0.0, deadline - time.monotonic())):
            key.data(events)

    def _next_deadline(self) -> float:
        times = [time.monotonic() + SILENT_AFTER / SECOND]
        for child in self._children:
            if child.held:
                continue
            if child.process is None:
                times.append(child.restart_at)
            else:
                if child.role not in (STARTING, SILENT):
                    times.append(child.heard_at + SILENT_AFTER / SECOND)
                if child.role_probe is not None:
                    times.append(child.probe_at)
        if self._show_at is not None:
            times.append(self._show_due(self._show_at))
        if self._ready is not None:
            times.append(self._started_at + self._ready_seconds)
        if self._parent is not None:
            times.append(time.monotonic() + _PARENT_POLL_INTERVAL / SECOND)
        if self._control is not None:
            times.append(self._control.socket.deadline)
        return min(*times, self._prober.deadline)

    def _listen(self, child: Child, path: str) -> None:
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._sockets[child.name] = listener, path
        listener.bind(path)
        listener.setblocking(False)
        self._selector.register(listener, selectors.EVENT_READ, lambda _: self._receive(child, listener))

    def _receive(self, child: Child, listener: socket.socket) -> None:
        """Read a report from the child: lines of ``NAME=value``, as in sd_notify(3)."""
        try:
            text = listener.recv(_MESSAGE_MAX).decode("utf-8", "replace")
        except BlockingIOError:
            return
        child.heard_at = time.monotonic()
        for line in text.splitlines():
            name, _, value = line.partition("=")
            if name == "STATUS":
                child.reported_role = value
            elif name == ELECTION and self._control is not None:
                self._control.record(child.name, value, election=True)
        if child.process is not None:
            self._set_role(child, child.reported_role)

    def _probe(self, child: Child, role_probe: RoleProbe, process: Process) -> None:
        # Do not probe again while this probe is in flight.
        child.probe_at = time.monotonic() + SILENT_AFTER / SECOND

        def on_response(response: bytes, _: str | None) -> None:
            if child.process is not process:
                return
            now = time.monotonic()
            if response:
                child.heard_at = now
                child.reported_role = role_probe.role(response) or ELECTING
                self._set_role(child, child.reported_role)
            # The regular probes of all children share one wakeup.
            regular = _PROBE_INTERVAL / SECOND - now % (_PROBE_INTERVAL / SECOND)
            fast = _PROBE_INTERVAL_FAST if self._ready is None else _PROBE_INTERVAL_START
            child.probe_at = now + (fast / SECOND if child.reported_role in NOT_SERVING else regular)

        self._prober.probe(role_probe.host, role_probe.port, role_probe.probe, _PROBE_INTERVAL / SECOND, on_response)

    def _start(self, child: Child) -> None:
        reported, child.waits_because = child.waits_because, child.member.prepare()
        if child.waits_because:
            if child.waits_because != reported:
                _print(f"{child.name} is not started yet: {child.waits_because}\n")
            child.restart_at = time.monotonic() + _PROBE_INTERVAL / SECOND
            return
        listener, path = self._sockets[child.name]
        # Discard the last reports of the previous process.
        _drain(listener)
        environment = _environment(child.member)
        if not child.member.proxy:
            environment |= {SOCKET: path, WATCHDOG: str(SILENT_AFTER // MICROSECOND)}
        child.reported_role = STARTING
        child.served = False
        child.probe_at = 0.0
        inherited = [self._lock]
        theirs: socket.socket | None = None
        if self._control is not None and self._network and (child.ours or child.member.proxy):
            theirs, state = self._control.faults.open_channel(child)
            environment[FAULTS] = f"{theirs.fileno()} {state.decode()}"
            inherited.append(theirs.fileno())
        with open(child.member.log, "ab") as log, theirs or nullcontext():
            output = log.fileno(), log.fileno()
            try:
                child.process = child.launch(
                    child.name, child.member.command, output, environment, inherited, self._preexec
                )
                if child.member.proxy:
                    proxy = launch(
                        f"{child.name} proxy", child.member.proxy, output, environment, inherited, self._preexec
                    )
                    child.process = Proxied(child.process, proxy)
            except OSError as error:
                raise QuorateError(f"{child.name} cannot be started: {error.strerror}") from None
        self._set_role(child, STARTING)

    def _set_role(self, child: Child, role: str) -> None:
        child.served = child.served or role not in NOT_SERVING
        if child.role != role:
            child.role = role
            if self._control is not None:
                self._control.record(child.name, role)
            if self._show_at is None:
                self._show_at = time.monotonic() + _SETTLE_TIME / SECOND

    def _died(self, child: Child, status: int) -> None:
        child.process = None
        if child.off:
            self._set_role(child, DOWN)
            _print(
                f"{child.name} {_describe_exit(status)} and stays down until it is started with `quorate fault start`\n"
            )
            return
        last = _last_line(child.member.log)
        child.deaths += 1
        if self._ready is not None and (status == _USAGE_ERROR or child.deaths >= _START_TRIES):
            raise QuorateError(f"{child.name} does not start; its log {child.member.log} ends with: {last}")
        # Back off only for a child that dies without ever serving.
        delay, child.backoff = (
            (child.role_probe.pause if child.role_probe is not None else 0.0, FIRST_BACKOFF / SECOND)
            if child.served
            else (child.backoff, min(child.backoff * 2, _LAST_BACKOFF / SECOND))
        )
        child.restart_at = time.monotonic() + delay
        self._set_role(child, DOWN)
        when = f"in {delay:g} s" if delay else "at once"
        _print(f"{child.name} {_describe_exit(status)} and starts again {when}; its log ends with: {last}\n")

    def _show(self) -> None:
        self._show_at = None
        if self._repeat_table or (self._ready is None and not self._shown):
            self._show_table()
        elif self._ready is not None:
            return
        elif changed := [child for child in self._children if self._shown[child.name] != child.role]:
            _print(f"{_roles(changed)}\n")
        self._shown = {child.name: child.role for child in self._children}

    def _show_table(self) -> None:
        rows = [("member", "pid", "role", "client", "page", "log")]
        for child in self._children:
            pid = str(child.process.pid) if child.process is not None else "-"
            member = child.member
            name = f"{member.name} ({member.container})" if member.container else member.name
            rows.append((name, pid, child.role, member.address or "-", member.page, member.log))
        serving = sum(child.role not in NOT_SERVING for child in self._children)
        _print(f"{self._title}: {serving} of {len(self._children)} serve\n{table(rows)}")

    def _end_children(self) -> None:
        deadline = time.monotonic() + self._stop_seconds
        running = [child for child in self._children if child.process is not None]
        for child in running:
            _signal(child, signal.SIGTERM if self._stop_seconds else signal.SIGKILL)
            _signal(child, signal.SIGCONT)  # The child may have been paused.
        again = time.monotonic() + _RESEND_INTERVAL / SECOND
        while any(child.process is not None and child.process.poll() is None for child in running):
            now = time.monotonic()
            if now >= deadline:
                break
            if now >= again:
                again = now + _RESEND_INTERVAL / SECOND
                for child in running:
                    if child.role_probe is not None:
                        _signal(child, signal.SIGTERM)
            self._wait(min(deadline, again))
        for child in running:
            process = child.process
            if process is not None and process.poll() is None:
                if self._stop_seconds:
                    _print(f"{child.name} did not end within {self._stop_seconds:g} s and is killed\n")
                _signal(child, signal.SIGKILL)
                process.wait()


def _environment(member: MemberSpec) -> dict[str, str]:
    """Return a member's environment, without the inherited variables that would reconfigure it by accident."""
    hidden = _IMAGE_PREFIXES if member.container else ()
    inherited = {
        name: value
        for name, value in os.environ.items()
        if name not in JAVA_OPTIONS and not name.upper().startswith(hidden)
    }
    network = member.network.environment() if member.network else {}
    return {**inherited, **member.environment, **network}


def _roles(children: list[Child]) -> str:
    return ", ".join(f"{child.name} is {child.role}" for child in children)


def _signal(child: Child, number: signal.Signals) -> None:
    if child.process is not None:
        child.process.send_signal(number)


def _describe_exit(status: int) -> str:
    if status >= 0:
        return f"ended with status {status}"
    try:
        return f"was killed by {signal.Signals(-status).name}"
    except ValueError:
        return f"was killed by signal {-status}"


def _last_line(path: str) -> str:
    """Return the last non-empty line of a log, with a note if the disk is full."""
    try:
        full = "" if shutil.disk_usage(os.path.dirname(path)).free > _FULL_BYTES else "; its disk is full"
        with open(path, "rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - 4096))
            lines = [line.strip() for line in file.read().decode("utf-8", "replace").splitlines() if line.strip()]
    except OSError as error:
        return f"({error.strerror})"
    return (lines[-1] if lines else "(nothing)") + full


def _drain(sock: socket.socket) -> None:
    try:
        while sock.recv(4096):
            pass
    except BlockingIOError:
        return


def _print(text: str) -> None:
    """Write to standard error. The children keep running if it is closed."""
    try:
        sys.stderr.write(text)
        sys.stderr.flush()
    except OSError:
        return
