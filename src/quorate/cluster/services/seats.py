"""Checks that the members about to start are compatible with the data from earlier starts.

A member's *seat* is its id, its role and the set of voters in its cluster. Its data is valid only for the seat in which
it was written. For example, if a cluster restarts with different voters, the new voters can form a quorum without the
old data. Each member's folder therefore records its seat, and every producer calls ``conflict`` before it changes a
member's files. The record is moved and deleted together with the folder.
"""

import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import product
from pathlib import Path
from typing import Final, NamedTuple

from quorate import formats
from quorate.errors import UsageError

FILE: Final = "seat.json"
_STATE: Final = {"kafka": "data/meta.properties", "zookeeper": "version-2", "consul": "data/server"}
"""For each service, a path in a member's folder that exists only if the member has stored cluster state."""


class Seat(NamedTuple):
    """A member's id, voters and role. The defaults are for a server whose data is valid in any cluster."""

    id: str = ""
    voters: frozenset[str] = frozenset()
    """The ids of the cluster's voters."""
    role: str = "server"

    def encode(self) -> str:
        """Return the content of ``FILE``."""
        return json.dumps({**self._asdict(), "voters": sorted(self.voters)}) + "\n"

    def __str__(self) -> str:
        voters = f" (voters: {', '.join(sorted(self.voters))})" if self.voters else ""
        return f"{self.role} {self.id}".strip() + voters


def numbered(number: int, count: int) -> Seat:
    """Return a seat in an ensemble whose members are 1 to ``count``."""
    return Seat(str(number), frozenset(map(str, range(1, count + 1))))


def conflict(service: str, seats: Mapping[str, Seat], removed: Collection[str], skipped: Collection[str] = ()) -> str:
    """Return the reason why a service must not start and how to fix it, or "" if it may start.

    Raises UsageError if a seat file is damaged.

    Args:
        service: Its key in the service table.
        seats: The seat of each member of this start, by folder.
        removed: The folders of the members that are no longer described.
        skipped: The folders of the members that are described, but left out of this start.
    """
    reasons = [*_changes(seats, recorded(removed)), *_lost_quorums(service, seats, recorded(skipped))]
    return reasons[0] if reasons else ""


def _changes(seats: Mapping[str, Seat], removed: Mapping[str, Seat]) -> Iterator[str]:
    kept = recorded(seats)
    # If several members were renamed, their seats show which folder belongs to which.
    pairs = product(sorted(removed), sorted(seats.keys() - kept.keys()))
    for old, new in sorted(pairs, key=lambda pair: removed[pair[0]] != seats[pair[1]]):
        yield f"one server is new, and another is gone; to keep its data, rename {old} to {new}, or else delete it"
    for folder, before in kept.items():
        if before != seats[folder]:
            cluster = [each for each, seat in {**kept, **removed}.items() if seat.voters == before.voters]
            yield (
                f"{folder} has the data of {before}, but would start as {seats[folder]}; undo that change, or start "
                f"empty by deleting {', '.join(cluster if before.voters else [folder])}"
            )
    for old, before in removed.items():
        is_only_broker = before.role == "broker"
        if is_only_broker and any(seat.voters == before.voters for seat in kept.values()):
            yield (
                f"{before} is removed, but {old} may have the only replica of a partition; start it again and "
                "reassign its partitions, and then delete that folder"
            )


def _lost_quorums(service: str, seats: Mapping[str, Seat], skipped: Mapping[str, Seat]) -> Iterator[str]:
    """Yield an error message for each cluster in which most voters have lost their data.

    Those voters would either form a new, empty cluster or wait forever.
    """
    if service not in _STATE:
        return
    for voters in {seat.voters for seat in seats.values() if seat.voters}:
        cluster = {folder: seat for folder, seat in {**skipped, **seats}.items() if seat.voters == voters}
        full = [folder for folder in cluster if Path(folder, _STATE[service]).exists()]
        lost = voters - {cluster[folder].id for folder in full}
        empty = [folder for folder in cluster if folder in seats and cluster[folder].id in lost]
        # Kafka's controllers can recover from one surviving log, provided that all controllers are started.
        recovers = service == "kafka" and lost != voters and cluster.keys().isdisjoint(skipped)
        if full and 2 * len(empty) > len(voters) and not recovers:
            yield (
                f"most voters of {service} have lost their data; restore {', '.join(empty)}, or start empty by "
                f"deleting {', '.join(full)}"
            )


def recorded(folders: Iterable[str]) -> dict[str, Seat]:
    """Return the seat in each of these folders that has one. Raises UsageError."""
    found = {}
    for folder in folders:
        file = Path(folder, FILE)
        try:
            record = json.loads(file.read_bytes())
            formats.check_object(str(file), record)
            found[folder] = Seat(str(record["id"]), frozenset(map(str, record["voters"])), str(record["role"]))
        except FileNotFoundError, NotADirectoryError:
            continue
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise UsageError(f"{file} cannot be read, so the cluster of its data is unknown: {error}") from None
    return found
