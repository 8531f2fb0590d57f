"""The code of docs/fix/redis-writes.md never confirms a write that a failover loses. A plain WAIT does.

All clients share one strict fleet and one failover. The first master is behind a proxy, which fixes the order of
events:

1. The proxy drops the replication stream. The replicas still count as attached, but receive nothing.
2. The clients write. Their requests stop before the reply to the write, before WAIT, or inside WAIT.
3. The proxy cuts the master off from all but these clients, and the sentinel promotes a replica.
4. The old master is killed, which breaks the clients' connections.

Each client is a process (see clients/) that runs its requests concurrently. It reads lines of the form
``NUMBER CLIENT TIMEOUT_MS FORM KEY``, and prints ``NUMBER ok RESULT`` or ``NUMBER error MESSAGE``. ``CLIENT`` names an
instance of the library's client. The forms ``write`` (SADD) and ``wait`` use the library's defaults. ``confirm`` and
``transaction`` send SADD through the documented code.
"""

import re
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path

import pytest
from tests.servers.compat.sentinel.clients.building import MAVEN, NPM, build
from tests.support.go import build_go_program
from tests.support.limits import TIMEOUT_S
from tests.support.processes import QUICK_JAVA, ROOT, free_ports, wait_until
from tests.support.redis import MASTER_NAME, STRICT, VALKEY, DataServer, Fleet
from tests.support.snippets import snippet

pytestmark = pytest.mark.timeout(900)

PAGE = "fix/redis-writes.md"
EXAMPLES = ROOT / "examples/confirmed_writes"
NEVER_MS = 3_600_000
SHORT_MS = 100
BEFORE_REPLY, BEFORE_WAIT, DURING_WAIT = BREAKS = ("before-reply", "before-wait", "during-wait")
"""The points at which a connection breaks. The proxy finds them in the names of the keys."""


def go_redis() -> list[str]:
    files = {"confirm/recipe.go": (EXAMPLES / "confirmed_writer.go").read_text()}
    return [build_go_program("confirm", ["go", "install", "./confirm"], build("go", name="confirm", files=files))]


def ioredis() -> list[str]:
    files = {"recipe.mjs": (EXAMPLES / "confirmed_writer.mjs").read_text()}
    return ["node", str(build("node", NPM, name="confirm", files=files) / "confirm.mjs")]


def lettuce() -> list[str]:
    files = {"ConfirmedWriter.java": (EXAMPLES / "ConfirmedWriter.java").read_text()}
    javac = ["javac", *(f"-J{option}" for option in QUICK_JAVA), "-proc:none", "-cp", "jars/*", "Confirm.java", *files]
    target = build("lettuce", MAVEN, javac, name="confirm", files=files)
    return ["java", "-Xmx128m", *QUICK_JAVA, "-cp", f"{target}:{target}/jars/*", "Confirm"]


def python(variant: str) -> Callable[[], list[str]]:
    return lambda: [sys.executable, "-m", "tests.servers.compat.sentinel.clients.confirm", variant]


LIBRARIES = {"redis-py": python("recipe"), "ioredis": ioredis, "lettuce": lettuce, "go-redis": go_redis}
PROGRAMS = {**LIBRARIES, "helper": python("sync"), "helper-asyncio": python("aio")}


@dataclass
class Link:
    """A connection through the proxy."""

    client: socket.socket
    server: socket.socket
    requests: bytes = b""
    """All that the client has sent, in lower case."""

    def wrote(self, case: str = "") -> bool:
        return b"\r\nsadd\r\n" in self.requests and case.encode() in self.requests

    def close(self) -> None:
        for end in (self.client, self.server):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class Proxy:
    """Takes over the address of a server that has not started yet, and moves the server to another port."""

    def __init__(self, server: DataServer) -> None:
        self.replicating = True
        self._isolated = False
        self._links: list[Link] = []
        self._lock = threading.Lock()
        self._listener = socket.create_server(server.address)
        self._target = server.host, free_ports(1)[0]
        server.config.write_text(f"{server.config.read_text()}port {self._target[1]}\n")
        threading.Thread(target=self._accept, daemon=True).start()

    def saw_wait_after(self, key: str) -> bool:
        return any(b"\r\nwait\r\n" in link.requests.partition(key.encode())[2] for link in list(self._links))

    def isolate(self) -> None:
        """Close all connections but those of writers, and accept no more."""
        with self._lock:
            self._isolated = True
        for link in self._links:
            if not link.wrote():
                link.close()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.isolate()
        for link in self._links:
            link.close()
            link.client.close()
            link.server.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                link = Link(self._listener.accept()[0], socket.socket())
                with self._lock:
                    if self._isolated or link.server.connect_ex(self._target):
                        link.client.close()
                        link.server.close()
                        continue
                    self._links.append(link)
                for forward in (self._forward_requests, self._forward_replies):
                    threading.Thread(target=forward, args=(link,), daemon=True).start()

    def _forward_requests(self, link: Link) -> None:
        with suppress(OSError), closing(link):
            while data := link.client.recv(1 << 16):
                start = len(link.requests)
                link.requests += data.lower()
                if link.wrote(f"confirm:{BEFORE_WAIT}"):
                    key = link.requests.index(BEFORE_WAIT.encode())
                    end = link.requests.find(b"*3\r\n$7\r\npublish\r\n", key)
                    data = data if end < 0 else data[: max(0, end - start)]
                link.server.sendall(data)

    def _forward_replies(self, link: Link) -> None:
        with suppress(OSError), closing(link):
            while data := link.server.recv(1 << 16):
                replica = b"psync" in link.requests and b"listening-port" in link.requests
                if (self.replicating or not replica) and not link.wrote(f"confirm:{BEFORE_REPLY}"):
                    link.client.sendall(data)


class Program:
    """A running client process, and the results of its cases. Each case has its own key."""

    def __init__(self, name: str, command: list[str], folder: Path) -> None:
        self.name = name
        self.results: dict[str, str] = {}
        self._numbers = count()
        self._pending: dict[str, int] = {}
        self._output, self._errors = folder / f"{name}.out", folder / f"{name}.err"
        with self._output.open("ab") as output, self._errors.open("ab") as errors:
            self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=errors, cwd=ROOT)

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()

    def key(self, case: str) -> str:
        return f"<{self.name}:{case}>"

    def send(self, form: str, case: str, client: str = "", timeout_ms: int = NEVER_MS) -> None:
        """Start a request. By default, each case has its own client."""
        number = self._pending[case] = next(self._numbers)
        assert self._process.stdin is not None
        self._process.stdin.write(f"{number} {client or case} {timeout_ms} {form} {self.key(case)}\n".encode())
        self._process.stdin.flush()

    def receive(self, case: str) -> str:
        """Wait for the result of the case's last request, and record it."""
        line = re.compile(rf"^{self._pending[case]} (.*)\n", re.MULTILINE)

        def responded() -> bool:
            assert self._process.poll() is None, self._errors.read_text()
            return bool(line.search(self._output.read_text()))

        wait_until(responded, TIMEOUT_S, f"{self.name} responds to {case}")
        self.results[case] = line.findall(self._output.read_text())[0]
        return self.results[case]

    def repeat(self, form: str, case: str, client: str = "", timeout_ms: int = NEVER_MS, until: str = "^ok") -> None:
        """Repeat a request until its result matches. On a busy machine, any request can time out."""

        def matches() -> bool:
            self.send(form, case, client, timeout_ms)
            return bool(re.search(until, self.receive(case)))

        wait_until(matches, TIMEOUT_S, f"{self.name}: the result of {case} matches {until}")


def before_the_cut(program: Program) -> None:
    for point in BREAKS:
        program.repeat("confirm", "healthy", client=f"confirm:{point}")
    program.repeat("transaction", "healthy-transaction")
    program.repeat("confirm", "wrong-type", until="^ok|WRONGTYPE")
    program.repeat("confirm", "healthy", "stranded", SHORT_MS)


def without_replication(program: Program, master: DataServer, proxy: Proxy) -> None:
    unacknowledged = "^ok|acknowledged"
    program.repeat("transaction", "transaction", timeout_ms=SHORT_MS, until=unacknowledged)
    master.execute("SADD", program.key("repeated"), "x")
    program.repeat("confirm", "repeated", timeout_ms=SHORT_MS, until=unacknowledged)
    for point in BREAKS:
        program.send("confirm", f"confirm:{point}")
    keys = [program.key(f"confirm:{point}") for point in BREAKS]
    wait_until(lambda: master.try_execute("EXISTS", *keys) == len(keys), TIMEOUT_S, "the master has the writes")
    wait_until(lambda: proxy.saw_wait_after(keys[-1]), TIMEOUT_S, "the documented code waits")
    if program.name in LIBRARIES:
        master.execute("SADD", program.key("plain:repeated"), "x")
        for case in ("plain:repeated", f"plain:{BEFORE_WAIT}", f"plain:{DURING_WAIT}"):
            program.repeat("write", case)
        program.repeat("wait", "plain:repeated")
        program.send("wait", f"plain:{DURING_WAIT}")
        wait_until(lambda: proxy.saw_wait_after(program.key(f"plain:{DURING_WAIT}")), TIMEOUT_S, "the client waits")


def beside_the_old_master(program: Program) -> None:
    program.repeat("confirm", "stranded", timeout_ms=SHORT_MS)


def after_the_break(program: Program) -> None:
    for point in BREAKS:
        program.receive(f"confirm:{point}")
        program.repeat("confirm", f"recovered:{point}", client=f"confirm:{point}")
    if program.name in LIBRARIES:
        program.receive(f"plain:{DURING_WAIT}")
        program.repeat("wait", f"plain:{BEFORE_WAIT}")


@dataclass
class Failover:
    """The state after the failover. A string in ``programs`` is the reason why that program cannot run."""

    fleet: Fleet
    programs: dict[str, Program | str]

    def outcome(self, name: str, case: str) -> tuple[str, bool]:
        """Return the result of a case, and whether the new master has its write."""
        program = self.programs[name]
        if isinstance(program, str):
            pytest.skip(program)
        return program.results[case], bool(self.fleet.master().execute("EXISTS", program.key(case)))


def command_or_reason(make: Callable[[], list[str]]) -> list[str] | str:
    try:
        return make()
    except pytest.skip.Exception as reason:
        return str(reason)


@pytest.fixture(scope="module")
def failover(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Failover]:
    folder = tmp_path_factory.mktemp("confirmed-writes")
    with ThreadPoolExecutor(len(PROGRAMS)) as threads, ExitStack() as stack:
        commands = list(threads.map(command_or_reason, PROGRAMS.values()))
        # No stall may cause a failover, or remove a replica from the in-sync set.
        settings = {"repl-timeout": "3600"}
        fleet = Fleet(folder / "fleet", [STRICT], 2, VALKEY, down_after_ms=NEVER_MS, settings=settings)
        (old, first, second), (sentinel,) = fleet.servers, fleet.sentinels
        proxy = stack.enter_context(closing(Proxy(old)))
        stack.enter_context(fleet)
        programs: dict[str, Program | str] = {}
        for name, command in zip(PROGRAMS, commands, strict=True):
            if isinstance(command, str):
                programs[name] = command
            else:
                program = Program(name, [*command, f"{sentinel.host}:{sentinel.port}"], folder)
                programs[name] = stack.enter_context(closing(program))
        running = [program for program in programs.values() if isinstance(program, Program)]

        def each(step: Callable[[Program], None]) -> None:
            list(threads.map(step, running))

        assert fleet.ready() is old
        for program in running:
            old.execute("SET", program.key("wrong-type"), "x")
        each(before_the_cut)

        proxy.replicating = False
        each(lambda program: without_replication(program, old, proxy))

        proxy.isolate()
        sentinel.execute("SENTINEL", "SET", MASTER_NAME, "down-after-milliseconds", 1000)
        fleet.switched(old, TIMEOUT_S)
        sentinel.execute("SENTINEL", "SET", MASTER_NAME, "down-after-milliseconds", NEVER_MS)
        wait_until(lambda: first.follows(second.address) or second.follows(first.address), TIMEOUT_S, "replication")
        each(beside_the_old_master)

        old.kill()
        each(after_the_break)
        yield Failover(fleet, programs)


@pytest.mark.parametrize("case", [*(f"confirm:{point}" for point in BREAKS), "repeated", "transaction"])
@pytest.mark.parametrize("name", PROGRAMS)
def test_a_lost_write_is_not_confirmed(failover: Failover, name: str, case: str) -> None:
    """The write is also not sent again, or the new master would have it."""
    result, kept = failover.outcome(name, case)
    assert result.startswith("error OutcomeUnknownError" if name.startswith("helper") else "error ")
    assert not kept


@pytest.mark.parametrize("name", PROGRAMS)
def test_writes_are_confirmed_and_kept_before_and_after_the_failover(failover: Failover, name: str) -> None:
    """The client of the case "stranded" had to leave an old master that still responded."""
    for case in ("healthy", "healthy-transaction", "stranded", *(f"recovered:{point}" for point in BREAKS)):
        result, kept = failover.outcome(name, case)
        assert (result[:3], kept) == ("ok ", True), case


@pytest.mark.parametrize("name", PROGRAMS)
def test_an_error_reply_is_reported(failover: Failover, name: str) -> None:
    assert re.match("error .*WRONGTYPE", failover.outcome(name, "wrong-type")[0])


@pytest.mark.parametrize(
    ("name", "case"),
    [
        *((name, case) for name in LIBRARIES for case in (BEFORE_WAIT, "repeated")),
        *((name, DURING_WAIT) for name in ("ioredis", "lettuce", "go-redis")),
    ],
)
def test_a_plain_wait_confirms_a_lost_write(failover: Failover, name: str, case: str) -> None:
    result, kept = failover.outcome(name, f"plain:{case}")
    assert result in ("ok 1", "ok 2")
    assert not kept


def test_the_first_example(failover: Failover) -> None:
    code = re.sub(r"\[\(.*\)\]", repr(failover.fleet.addresses), snippet(PAGE, "order-17"))
    subprocess.run([sys.executable, "-c", code], check=True, timeout=TIMEOUT_S)
    assert failover.fleet.master().execute("HGET", "order-17", "apples") == "10"
