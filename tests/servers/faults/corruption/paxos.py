"""The corruption matrix for the Paxos journal and snapshots, which the store and Kafka's controllers share."""

import struct
from abc import abstractmethod
from pathlib import Path

from tests.servers.faults.corruption.damage import cut, cut_in, flip, flip_in, old_copy, remove, zero_sector
from tests.servers.faults.corruption.matrix import ABSENT, DAMAGED, LAGGING, REPLICAS, Matrix, Outcome, Service
from tests.support.corruption import swap_in
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

REFUSES, ABSTAINS, SERVES, UNDETECTED = Outcome
_SEGMENTS = {"oldest segment": 0, "middle segment": 1, "newest segment": -1}
_SUPERBLOCK = "quorate.superblock"


class PaxosService(Service):
    @abstractmethod
    def paxos_folder(self) -> Path:
        """Return the folder of ``DAMAGED`` that holds ``journal`` and ``snapshots``."""

    @abstractmethod
    def fill(self) -> None:
        """Write about a quarter of a journal segment, without changing the items."""

    def _segments(self) -> list[Path]:
        return sorted(self.paxos_folder().glob("journal/*"))

    def _snapshots(self) -> list[Path]:
        return sorted(self.paxos_folder().glob("snapshots/snapshot-*"))

    def file(self, name: str) -> Path:
        if name in _SEGMENTS:
            return self._segments()[_SEGMENTS[name]]
        return self._snapshots()[-1] if name == "snapshot" else self.paxos_folder() / name

    def records(self, log: Path) -> list[int]:
        data, offsets = log.read_bytes() + bytes(4), [16]
        while length := struct.unpack_from(">I", data, offsets[-1])[0]:
            offsets.append(offsets[-1] + 18 + length)
        return offsets

    def prepare(self) -> None:
        """Leave ``DAMAGED`` with a snapshot and three segments, after the first segment was removed."""
        self.start(*REPLICAS)
        self.write(DAMAGED, 10)
        while not self._snapshots():
            self._grow()
        self.keep("first snapshot")
        while self._segments()[0].name == "00000001" or len(self._segments()) != 3:
            self._grow()
        self.write(DAMAGED, 10)
        self.check(*REPLICAS)
        self.keep("before the last writes")
        self.process(LAGGING).kill()
        self.wait_serving(DAMAGED, ABSENT)
        self.write(DAMAGED, 10)
        self.check(DAMAGED, ABSENT)
        self.process(ABSENT).kill()
        wait_until(self._superblock_is_current, TIMEOUT_S, "the superblock has the end of the journal")
        self.save()

    def _grow(self) -> None:
        self.fill()
        self.check(DAMAGED)

    def _superblock_is_current(self) -> bool:
        newest = self.file("newest segment")
        position = struct.unpack_from(">IQ", self.file(_SUPERBLOCK).read_bytes(), 22)
        return position == (int(newest.name, 16), self.records(newest)[-1])


def first_snapshot(service: Service, path: Path) -> None:
    """Put the contents of the first snapshot under the name of the newest."""
    swap_in(min(service.old("first snapshot", path.parent).glob("snapshot-*")), path)


SEGMENT = r"journal/\w{8}: offset \d+: "
NO_SEGMENT = r"journal/\w{8} is (not )?a journal"
SHORT = SEGMENT + "the journal ends here"
SNAPSHOT = r"snapshot-\w{16}: offset \d+: "
NO_SNAPSHOT = r"snapshot-\w{16} is (not )?a snapshot"
MISSING = r"snapshots: offset 0: no snapshot covers the trimmed entries"
RECORD_FIELDS = {"length": 3, "kind": 4, "durable": 8, "body CRC": 12, "header CRC": 16, "body": 24}
SNAPSHOT_FIELDS = {
    "index": 19,
    "members' length": 23,
    "members": 28,
    "piece": -12,
    "end": -5,
    "end CRC": -1,
}

MATRIX: Matrix = {
    **{
        (segment, f"flip {field} of {which} record"): (flip_in(record, offset), REFUSES, SEGMENT)
        for segment, which, record in (
            ("newest segment", "the first", 0),
            ("newest segment", "the last", -2),
            ("middle segment", "the last", -2),
        )
        for field, offset in RECORD_FIELDS.items()
    },
    **{
        (segment, name): row
        for segment in ("newest segment", "middle segment")
        for name, row in {
            "flip magic": (flip(0), REFUSES, NO_SEGMENT),
            "flip version": (flip(11, 1), REFUSES, NO_SEGMENT),
            "flip number": (flip(15, 4), REFUSES, SEGMENT),
            "flip end mark": (flip_in(-1, -1), REFUSES, SEGMENT),
        }.items()
    },
    **{
        (segment, name): (damage, REFUSES, SHORT if segment == "newest segment" else SEGMENT)
        for segment in _SEGMENTS
        for name, damage in {
            "truncate at a record": cut_in(-9 if segment == "newest segment" else -3, 0),
            "truncate in a record": cut_in(-9 if segment == "newest segment" else -3, 25),
            "truncate the last record": cut_in(-2, 0),
            "truncate to nothing": cut(0),
            "delete": remove,
        }.items()
    },
    ("newest segment", "zero the last sector"): (zero_sector(-2), REFUSES, SEGMENT),
    ("newest segment", "flip padding"): (flip_in(-1, 2000), SERVES, ""),
    ("newest segment", "old copy"): (old_copy("before the last writes"), REFUSES, SHORT),
    ("middle segment", "zero a sector"): (zero_sector(-2), REFUSES, SEGMENT),
    ("oldest segment", "flip body"): (flip_in(-2, 28), REFUSES, SEGMENT),
    ("journal", "delete"): (remove, REFUSES, SHORT),
    ("journal", "old copy"): (old_copy("before the last writes"), REFUSES, SHORT),
    ("snapshot", "flip magic"): (flip(0), REFUSES, NO_SNAPSHOT),
    ("snapshot", "flip version"): (flip(11, 1), REFUSES, NO_SNAPSHOT),
    **{("snapshot", f"flip {field}"): (flip(offset), REFUSES, SNAPSHOT) for field, offset in SNAPSHOT_FIELDS.items()},
    ("snapshot", "truncate at a piece"): (cut(-8), REFUSES, SNAPSHOT),
    ("snapshot", "truncate in a piece"): (cut(-12), REFUSES, SNAPSHOT),
    ("snapshot", "truncate to nothing"): (cut(0), REFUSES, SNAPSHOT),
    ("snapshot", "delete"): (remove, REFUSES, MISSING),
    ("snapshot", "old copy"): (first_snapshot, REFUSES, SNAPSHOT),
    ("snapshots", "delete"): (remove, REFUSES, MISSING),
    ("snapshots", "old copy"): (old_copy("first snapshot"), REFUSES, MISSING),
    (_SUPERBLOCK, "flip"): (flip(30), SERVES, "superblock: offset 0: "),
    (_SUPERBLOCK, "truncate"): (cut(30), SERVES, "superblock: offset 0: "),
    (_SUPERBLOCK, "delete"): (remove, SERVES, ""),
    (_SUPERBLOCK, "old copy"): (old_copy("before the last writes"), SERVES, ""),
    (".", "delete"): (remove, ABSTAINS, ""),
    (".", "old copy"): (old_copy("before the last writes"), UNDETECTED, ""),
}
