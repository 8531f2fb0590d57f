"""How stopped controllers agree on one snapshot for Apache Kafka.

A controller's log may end with entries that were never committed, but a snapshot counts as committed. So all
controllers must start from the same one. Each writes its own as an *offer*, and the operator copies all offers to all
controllers. Each then chooses by the same rule: the log that ours would have adopted (``checkpoint.epoch_of``).
"""

import re
from collections.abc import Collection, Iterable
from typing import NamedTuple
from zlib import crc32

from quorate.errors import UsageError
from quorate.kafka.quorum import member

FOLDER = f"{member.FOLDER}/offers"
"""Within the folder of the metadata. A node that starts removes it, because the offers are outdated then."""
_NAME = re.compile(r"controller-(\d+)-(\d+)-(\d+)-([0-9a-f]{8})\.offer")


class Offer(NamedTuple):
    """The greatest one is chosen. ``end``: the offset behind its last record."""

    epoch: int
    end: int
    node: int
    checksum: int

    @property
    def name(self) -> str:
        return f"controller-{self.node}-{self.epoch}-{self.end}-{self.checksum:08x}.offer"


def checksum(cluster_id: str, snapshot: bytes) -> int:
    """Detects an incomplete copy, and an offer of another cluster."""
    return crc32(snapshot, crc32(cluster_id.encode()))


def choose(names: Iterable[str], voters: Collection[int], folder: str) -> Offer:
    """``names``: the files in ``folder``. Raises UsageError unless every voter's offer is there."""
    offers = [
        Offer(int(found[2]), int(found[3]), int(found[1]), int(found[4], 16))
        for found in map(_NAME.fullmatch, names)
        if found is not None and int(found[1]) in voters
    ]
    if missing := sorted(set(voters) - {offer.node for offer in offers}):
        raise UsageError(
            f"{folder}: the export is not finished, because the offers of these controllers are missing:"
            f" {', '.join(map(str, missing))}. Run --export on every controller, copy each controller's file from this"
            " folder to the same folder of the others, then run --export again on every controller"
        )
    return max(offers)
