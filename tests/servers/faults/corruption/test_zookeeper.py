"""The corruption matrix for ZooKeeper: three real members, and kazoo as the client."""

import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from tests.servers.faults.corruption.damage import cut, cut_in, flip, flip_in, old_copy, remove, zero_sector
from tests.servers.faults.corruption.matrix import (
    ABSENT,
    DAMAGED,
    LAGGING,
    REPLICAS,
    Matrix,
    Outcome,
    Service,
    parameters,
)
from tests.support.corruption import delete, flip_bit, swap_in
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess, four_letter_word, wait_until

REFUSES, ABSTAINS, SERVES, UNDETECTED = Outcome
SETTINGS = {"preAllocSize": "64"}
VALUE = b"v" * 200


class ZooKeeper(Service):
    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.ensemble = Ensemble([OURS] * 3, root, SETTINGS)

    def folder(self, replica: int) -> Path:
        return self.ensemble.member(replica).folder

    def process(self, replica: int) -> ServerProcess:
        return self.ensemble.member(replica).process

    def listens(self, replica: int) -> bool:
        member = self.ensemble.member(replica)
        return four_letter_word(member.host, member.client_port, "ruok") == "imok"

    def serves(self, replica: int) -> bool:
        return bool(self.ensemble.member(replica).mode)

    @contextmanager
    def _client(self, replica: int) -> Iterator[KazooClient]:
        client = KazooClient(self.ensemble.member(replica).address, timeout=30)
        client.start(TIMEOUT_S)
        try:
            yield client
        finally:
            client.stop()
            client.close()

    def put(self, replica: int, names: list[str]) -> None:
        with self._client(replica) as client:
            for name in names:
                client.create(f"/{name}", VALUE)

    def names(self, replica: int) -> set[str]:
        with self._client(replica) as client:
            return {name for name in client.get_children("/") if client.get(f"/{name}")[0] == VALUE}

    def prepare(self) -> None:
        """Leave ``DAMAGED`` with a snapshot from its leader, and logs of three epochs after that snapshot."""
        self._begin_epoch()
        wait_until(self.file(MEMBERS).exists, TIMEOUT_S, "the member list is recorded")
        self.process(DAMAGED).stop()
        with self._client(ABSENT) as client:
            # Write more than commitLogCount, so that the leader sends a snapshot.
            for result in [client.set_async("/item-0", VALUE) for _ in range(520)]:
                result.get(TIMEOUT_S)
        self.start(DAMAGED)
        self.write(DAMAGED, 10)
        self._end_epoch()
        self._begin_epoch()
        self.keep("epoch-2")
        self.write(DAMAGED, 10)
        self._end_epoch()
        self._begin_epoch()
        self.keep("epoch-3")
        self.process(LAGGING).stop()
        self.write(DAMAGED, 10)
        self._end_epoch()
        self.save()

    def _begin_epoch(self) -> None:
        # DAMAGED must not lead, because a leader takes a snapshot that would cover the earlier logs.
        self.start(LAGGING, ABSENT)
        self.start(DAMAGED)
        self.write(DAMAGED, 10)
        self.ensemble.wait_converged(TIMEOUT_S)

    def _end_epoch(self) -> None:
        self.ensemble.wait_converged(TIMEOUT_S)
        for replica in REPLICAS:
            self.process(replica).stop()

    def records(self, log: Path) -> list[int]:
        data, offsets = log.read_bytes() + bytes(12), [16]
        while length := struct.unpack_from(">i", data, offsets[-1] + 8)[0]:
            offsets.append(offsets[-1] + 13 + length)
        return offsets

    def file(self, name: str) -> Path:
        if name not in _NUMBERED:
            return self.folder(DAMAGED) / name
        prefix, index = _NUMBERED[name]
        return sorted(self.folder(DAMAGED).glob(f"version-2/{prefix}.*"), key=lambda p: int(p.suffix[1:], 16))[index]


_NUMBERED = {
    "newest log": ("log", -1),
    "middle log": ("log", -2),
    "covered log": ("log", 0),
    "newest snapshot": ("snapshot", -1),
    "older snapshot": ("snapshot", 0),
}
CURRENT, ACCEPTED, SUPERBLOCK = "version-2/currentEpoch", "version-2/acceptedEpoch", "quorate.superblock"
MEMBERS = "version-2/quorate.members"


def lower_epoch(_: Service, path: Path) -> None:
    """Clear the lowest bit that is set in the epoch's one digit."""
    epoch = int(path.read_text())
    flip_bit(path, 0, (epoch & -epoch).bit_length() - 1)


def empty_but_for_myid(_: Service, folder: Path) -> None:
    delete(folder)
    folder.mkdir()
    (folder / "myid").write_text(f"{DAMAGED}\n")


LOG = r"version-2/log\.\w+: offset \d+: "
NO_LOG = r"version-2/log\.\w+ is (not a ZooKeeper|a) transaction log"
SNAPSHOT = r"version-2/snapshot\.\w+: offset \d+: "
GAP = r"version-2: offset 0: transaction 0x\w+ is in no log and no snapshot"
SHORT = (
    r"version-2: the history ends at zxid 0x\w+ in epoch \d+, but \S+ shows that zxid 0x\w+ in epoch \d+ was durable"
)
RECORD_FIELDS = {"checksum": 7, "length": 11, "session": 19, "zxid": 31, "type": 43, "body": 48}

MATRIX: Matrix = {
    **{
        (log, f"flip {field} of {which} record"): (flip_in(record, offset), REFUSES, LOG)
        for log in ("newest log", "middle log")
        for which, record in (("an inner", 3), ("the last", -2))
        for field, offset in RECORD_FIELDS.items()
    },
    **{
        (log, name): row
        for log in ("newest log", "middle log")
        for name, row in {
            "flip magic": (flip(0), REFUSES, NO_LOG),
            "flip version": (flip(7), REFUSES, NO_LOG),
            "flip database id": (flip(15), SERVES, ""),
            "flip high bit of a length": (flip_in(3, 8, 6), REFUSES, LOG),
            "flip end mark": (flip_in(-1, -1), REFUSES, LOG),
            "flip padding": (flip_in(-1, 2000), SERVES, ""),
        }.items()
    },
    **{
        (log, name): (damage, *result)
        for log, result in (("newest log", (ABSTAINS, SHORT)), ("middle log", (REFUSES, GAP)))
        for name, damage in {
            "truncate at a record": cut_in(-8, 0),
            "truncate in a record": cut_in(-8, 30),
            "truncate the last record": cut_in(-2, 0),
            "truncate to nothing": cut(0),
            "zero a sector": zero_sector(-8),
            "delete": remove,
            "old copy": old_copy("epoch-3" if log == "newest log" else "epoch-2"),
        }.items()
    },
    ("covered log", "flip body"): (flip_in(3, 48), SERVES, ""),
    ("covered log", "truncate in a record"): (cut_in(3, 30), SERVES, ""),
    ("covered log", "delete"): (remove, SERVES, ""),
    **{
        ("newest snapshot", f"flip {field}"): (flip(offset), REFUSES, SNAPSHOT)
        for field, offset in {
            "magic": 0,
            "version": 7,
            "database id": 15,
            "sessions": 19,
            "nodes": 2000,
            "seal": -6,
        }.items()
    },
    ("newest snapshot", "truncate in the tree"): (cut(2000), REFUSES, "transactions between .* are missing"),
    ("newest snapshot", "truncate the seal"): (cut(-3), REFUSES, SNAPSHOT),
    ("newest snapshot", "truncate to nothing"): (cut(0), REFUSES, "transactions between .* are missing"),
    ("newest snapshot", "delete"): (remove, REFUSES, "transactions between .* are missing"),
    ("newest snapshot", "old copy"): (
        lambda service, path: swap_in(service.file("older snapshot"), path),
        REFUSES,
        SNAPSHOT,
    ),
    ("older snapshot", "flip nodes"): (flip(100), SERVES, ""),
    ("older snapshot", "truncate"): (cut(100), SERVES, ""),
    ("older snapshot", "delete"): (remove, SERVES, ""),
    (CURRENT, "flip to a lower epoch"): (lower_epoch, ABSTAINS, SHORT),
    (CURRENT, "flip to a higher epoch"): (flip(0, 2), REFUSES, "acceptedEpoch: offset 0: "),
    (CURRENT, "flip to a letter"): (flip(0, 6), REFUSES, "currentEpoch: offset 0: "),
    (CURRENT, "truncate"): (cut(0), REFUSES, "currentEpoch: offset 0: "),
    (CURRENT, "delete"): (remove, SERVES, ""),
    (CURRENT, "old copy"): (old_copy("epoch-2"), ABSTAINS, SHORT),
    (ACCEPTED, "flip to a lower epoch"): (lower_epoch, REFUSES, "acceptedEpoch: offset 0: "),
    (ACCEPTED, "flip to a higher epoch"): (flip(0, 2), SERVES, ""),
    (ACCEPTED, "flip to a letter"): (flip(0, 6), REFUSES, "acceptedEpoch: offset 0: "),
    (ACCEPTED, "truncate"): (cut(0), REFUSES, "acceptedEpoch: offset 0: "),
    (ACCEPTED, "delete"): (remove, SERVES, ""),
    (ACCEPTED, "old copy"): (old_copy("epoch-2"), REFUSES, "acceptedEpoch: offset 0: "),
    ("myid", "flip to another member"): (flip(0, 1), REFUSES, "belongs to member 1"),
    ("myid", "flip to no member"): (flip(0, 2), REFUSES, "myid:1: "),
    ("myid", "truncate"): (cut(0), REFUSES, "myid:1: "),
    ("myid", "delete"): (remove, REFUSES, "myid: the file is missing"),
    (SUPERBLOCK, "flip"): (flip(40), SERVES, "superblock: offset 0: "),
    (SUPERBLOCK, "truncate"): (cut(40), SERVES, "superblock: offset 0: "),
    (SUPERBLOCK, "delete"): (remove, SERVES, ""),
    (SUPERBLOCK, "old copy"): (old_copy("epoch-2"), SERVES, ""),
    (MEMBERS, "flip"): (flip(40), SERVES, "members: offset 0: "),
    (MEMBERS, "truncate"): (cut(40), SERVES, "members: offset 0: "),
    (MEMBERS, "truncate to nothing"): (cut(0), SERVES, "members: offset 0: "),
    (MEMBERS, "delete"): (remove, SERVES, ""),
    (MEMBERS, "old copy"): (old_copy("epoch-2"), SERVES, ""),
    ("version-2", "delete"): (remove, ABSTAINS, SHORT),
    ("version-2", "old copy"): (old_copy("epoch-3"), ABSTAINS, SHORT),
    ("version-2", "old copy of an earlier epoch"): (old_copy("epoch-2"), ABSTAINS, SHORT),
    (".", "delete"): (remove, REFUSES, "myid: the file is missing"),
    (".", "delete all but myid"): (empty_but_for_myid, UNDETECTED, ""),
    (".", "old copy"): (old_copy("epoch-3"), UNDETECTED, ""),
}
IN_MAKE_TEST = (
    "newest log: flip body of the last record",
    "newest log: truncate at a record",
    "middle log: delete",
    "newest snapshot: flip nodes",
    "version-2/currentEpoch: flip to a lower epoch",
    "version-2: old copy of an earlier epoch",
    "myid: flip to another member",
    "quorate.superblock: flip",
)


@pytest.fixture(scope="module")
def zookeeper(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ZooKeeper]:
    with ZooKeeper(tmp_path_factory.mktemp("zookeeper")).prepared() as service:
        yield service


@pytest.mark.parametrize(("file", "damage"), parameters(MATRIX, IN_MAKE_TEST))
def test_no_acknowledged_write_is_lost(zookeeper: ZooKeeper, file: str, damage: str) -> None:
    zookeeper.run(file, *MATRIX[file, damage])


def test_wiped_member_rejoins_safely_after_restart(zookeeper: ZooKeeper) -> None:
    """The operator removes version-2 of a member that refuses to start. That member then starts twice."""

    def remove_and_start_once(_: Service, path: Path) -> None:
        delete(path)
        assert zookeeper.starts(DAMAGED)
        zookeeper.process(DAMAGED).stop()

    zookeeper.run("version-2", remove_and_start_once, ABSTAINS, SHORT)
    # The member is a full voter again.
    try:
        zookeeper.start(DAMAGED, LAGGING)
        zookeeper.check(DAMAGED, LAGGING)
    finally:
        zookeeper.kill_all()


def test_ensemble_starts_after_version_2_was_removed_on_all_members(zookeeper: ZooKeeper) -> None:
    zookeeper.restore(*REPLICAS)
    for replica in REPLICAS:
        delete(zookeeper.folder(replica) / "version-2")
    zookeeper.acknowledged.clear()
    try:
        zookeeper.start(*REPLICAS)
        zookeeper.check(*REPLICAS)
    finally:
        zookeeper.kill_all()


def test_wiped_observer_follows_leader_of_earlier_epoch(tmp_path: Path) -> None:
    """A leader begins a new epoch for a voter that has accepted a later one, but not for an observer."""
    with Ensemble([OURS] * 3, tmp_path, SETTINGS, observers=(3,)) as ensemble:
        observer = ensemble.member(3)
        observer.stop()
        (observer.folder / ACCEPTED).write_text("99")
        observer.start()
        wait_until(
            lambda: "than the accepted epoch 99" in observer.process.output(), TIMEOUT_S, "it refuses the leader"
        )
        observer.stop()
        observer.wipe()
        observer.start()
        observer.wait_serving()


@pytest.mark.soak
def test_damaged_member_does_not_vote_for_apache_server(zookeeper: ZooKeeper) -> None:
    others = [zookeeper.ensemble.member(replica) for replica in (LAGGING, ABSENT)]
    for member in others:
        zookeeper.ensemble.replace(member, THEIRS)
    try:
        zookeeper.run("newest log", *MATRIX["newest log", "truncate at a record"])
    finally:
        for member in others:
            zookeeper.ensemble.replace(member, OURS)
