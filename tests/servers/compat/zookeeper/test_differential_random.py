"""Sends the same random requests to Apache ZooKeeper 3.10 and to Quorate, and compares responses, events and stats.

The seeds are fixed. Those without a recording need ``-m soak``. QUORATE_DIFFERENTIAL_SEEDS=first..last selects others.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

import pytest
from tests.servers.compat.zookeeper import differential_scripts as d
from tests.servers.compat.zookeeper.script_runner import Run, Script, Step
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.recordings import Original, Recording
from tests.support.zookeeper_wire import OPEN, RawClient, create_body

from quorate.common.jute import pack_string
from quorate.servers.zookeeper.protocol.constants import Op

Server = tuple[str, int]

FIRST, _, LAST = os.environ.get("QUORATE_DIFFERENTIAL_SEEDS", "1..12").partition("..")
SEEDS = range(int(FIRST), int(LAST or FIRST) + 1)
RECORDED_SEEDS = range(1, 7)
STEPS = 150

ACLS = [
    OPEN,
    [(1, "world", "anyone")],
    [(31, "auth", ""), (1, "world", "anyone")],
    [(31, "digest", d.digest("ann", "secret")), (1, "world", "anyone")],
    [(31, "ip", "127.0.0.1")],
    [(1 | 2 | 16, "world", "anyone")],
    [(31, "ip", "10.0.0.0/8"), (1, "world", "anyone")],
    [(30, "world", "anyone")],
    [(31, "digest", d.digest("ann", "secret"))],
    [],
]


class Generator:
    """Generates one script from a seed. It uses few paths, so that requests conflict."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.root = f"/random{seed}"
        names = ["x", "y", "z"]
        self.paths = [f"{self.root}/{a}" for a in names]
        self.paths += [f"{self.root}/{a}/{b}" for a in names for b in names]
        self.paths += [f"{self.root}/x/x/deep", f"{self.root}/s0000000001", f"{self.root}/s0000000003"]
        self.makers: list[tuple[int, Callable[[], Step]]] = [
            (24, self.create),
            (12, self.put),
            (9, self.delete),
            (14, self.read),
            (10, self.multi),
            (4, self.set_acl),
            (3, self.get_acl),
            (3, self.multi_read),
            (3, self.count),
            (3, self.ephemerals),
            (2, self.auth),
            (4, self.add_watch),
            (6, self.unwatch),
            (2, self.rewatch),
            (1, self.sync),
            (1, self.reconnect),
        ]

    def script(self) -> Script:
        weights = [weight for weight, _ in self.makers]
        makers = [maker for _, maker in self.makers]
        steps = [d.create("a", self.root)]
        steps += [maker() for maker in self.random.choices(makers, weights, k=STEPS)]
        return steps + [d.children2(name, self.root) for name in "abc"]

    def connection(self) -> str:
        return self.random.choice("abc")

    def path(self) -> str:
        return self.random.choice(self.paths)

    def version(self) -> int:
        return self.random.choice([-1, -1, -1, 0, 1, 2])

    def flags(self) -> int:
        return self.random.choices([0, 1, 2, 3], [8, 4, 2, 2])[0]

    def data(self) -> bytes | None:
        return self.random.choice([None, b"", b"data", b"longer data"])

    def new_path(self, flags: int) -> str:
        return f"{self.root}/{self.random.choice(['s', 'x/s'])}" if flags & 2 else self.path()

    def create(self) -> Step:
        kind = self.random.randrange(10)
        if kind == 0:
            return d.container(self.connection(), self.path())
        if kind == 1:
            return d.ttl(self.connection(), self.path(), self.random.choice([3_600_000, 0, -1]))
        flags = self.flags()
        make = d.create if kind < 7 else d.create2
        acl = self.random.choice(ACLS) if self.random.random() < 0.3 else None
        return make(self.connection(), self.new_path(flags), self.data(), flags, acl)

    def put(self) -> Step:
        return d.put(self.connection(), self.path(), self.data(), self.version())

    def delete(self) -> Step:
        return d.delete(self.connection(), self.path(), self.version())

    def read(self) -> Step:
        name = self.connection()
        read = self.random.choice([d.get, d.exists, d.children, d.children2])
        return read(name, self.path(), self.random.random() < 0.6)

    def multi(self) -> Step:
        return d.multi(self.connection(), *[self.part() for _ in range(self.random.randrange(1, 5))])

    def part(self) -> tuple[int, bytes]:
        kind = self.random.randrange(5)
        if kind == 0:
            return d.m_delete(self.path(), self.version())
        if kind == 1:
            return d.m_set(self.path(), self.data() or b"", self.version())
        if kind == 2:
            return d.m_check(self.path(), self.version())
        flags = self.flags()
        op = self.random.choice([Op.CREATE, Op.CREATE2])
        return op, create_body(self.new_path(flags), self.data(), None, flags)

    def multi_read(self) -> Step:
        parts = [(self.random.choice([Op.GET_DATA, Op.GET_CHILDREN]), self.path()) for _ in range(3)]
        return d.multi_read(self.connection(), *parts)

    def set_acl(self) -> Step:
        return d.set_acl(self.connection(), self.path(), self.random.choice(ACLS), self.version())

    def get_acl(self) -> Step:
        return d.get_acl(self.connection(), self.path())

    def count(self) -> Step:
        return Step(
            self.connection(), Op.GET_ALL_CHILDREN_NUMBER, pack_string(self.random.choice([self.root, self.path()]))
        )

    def ephemerals(self) -> Step:
        return Step(
            self.connection(), Op.GET_EPHEMERALS, pack_string(self.random.choice([self.root, self.path(), "/"]))
        )

    def auth(self) -> Step:
        return d.auth(self.connection(), "digest", self.random.choice([b"ann:secret", b"bob:pw"]))

    def add_watch(self) -> Step:
        return d.add_watch(self.connection(), self.random.choice([self.root, self.path()]), self.random.randrange(2))

    def unwatch(self) -> Step:
        make = self.random.choice([d.remove_watches, d.check_watches])
        return make(self.connection(), self.random.choice([self.root, self.path()]), self.random.randint(1, 5))

    def rewatch(self) -> Step:
        lists = [[self.path()] for _ in range(3)]
        return d.set_watches(self.connection(), self.random.choice([0, 1 << 60]), *lists)

    def sync(self) -> Step:
        return d.sync(self.connection(), self.path())

    def reconnect(self) -> Step:
        return Step(self.connection(), "reconnect")


@pytest.fixture(scope="module", params=[1, 3], ids=["standalone", "follower"])
def members(request: pytest.FixtureRequest) -> int:
    return int(request.param)


@pytest.fixture(scope="module")
def quorate(members: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with running([OURS] * members, tmp_path_factory.mktemp("ours")) as server:
        yield server


@pytest.fixture(scope="module")
def apache(members: int, recording: Recording, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original[Server]]:
    with Original(recording, lambda: running([THEIRS] * members, tmp_path_factory.mktemp("theirs"))) as original:
        yield original


@contextmanager
def running(kinds: list[str], folder: Path) -> Iterator[Server]:
    """Run an ensemble with TTL nodes enabled, and yield a follower or the standalone server."""
    with Ensemble(kinds, folder, settings={"extendedTypesEnabled": "true"}) as ensemble:
        first = ensemble.members[0]
        with RawClient(first.host, first.client_port) as client:
            client.call(Op.CLOSE_SESSION)
        ensemble.wait_converged()
        member = next(member for member in ensemble.members if member.mode in ("follower", "standalone"))
        yield member.host, member.client_port


@pytest.mark.parametrize(
    "seed", [seed if seed in RECORDED_SEEDS else pytest.param(seed, marks=pytest.mark.soak) for seed in SEEDS]
)
def test_responses_to_random_requests_match_apache(quorate: Server, apache: Original[Server], seed: int) -> None:
    script = Generator(seed).script()
    theirs = apache.responses(lambda server: Run(*server, script).run())
    ours = Run(*quorate, script).run()
    for number, (expected, got) in enumerate(zip(theirs, ours, strict=False)):
        before = "\n".join(theirs[max(0, number - 8) : number])
        assert got == expected, f"seed {seed}, line {number}; before it:\n{before}"
    assert len(ours) == len(theirs)


def test_scripts_are_deterministic() -> None:
    assert Generator(1).script() == Generator(1).script()
    assert Generator(1).script() != Generator(2).script()
