"""Lets stopped controllers agree on the one snapshot that they all export to Apache Kafka.

A controller's log may end with uncommitted entries, but a snapshot counts as committed. So all controllers must start
from the same snapshot. Each controller writes its own snapshot as an *offer*, and the operator copies all offers to all
controllers. Each then chooses by the same rule: the log that a new Paxos leader would have adopted (``epoch_of``).

The exported epoch exceeds every epoch that Apache Kafka has used, because broker-only nodes keep Apache Kafka's old log
and ``quorum-state``, and ignore a quorum with a lower epoch.

An offer's file is named ``controller-ID-BALLOT-OFFSET-EPOCH-CRC.offer``, and has the format of ``metadata.snapshot``.
"""

import re
from collections.abc import Collection, Iterable
from typing import NamedTuple
from zlib import crc32

from quorate.errors import UsageError
from quorate.servers.kafka.quorum import member

FOLDER = f"{member.FOLDER}/offers"
"""The offers' directory inside the metadata directory. The node does not start while it exists."""
_NAME = re.compile(r"controller-(\d+)-(\d+)-(\d+)-(\d+)-([0-9a-f]{8})\.offer")


class Offer(NamedTuple):
    """One controller's snapshot. The greatest offer is chosen.

    ``epoch`` represents its ballot. ``end`` is the offset after its last record. ``kraft_epoch`` is the highest epoch
    of Apache Kafka that the controller knows.
    """

    epoch: int
    end: int
    node: int
    kraft_epoch: int
    checksum: int

    @property
    def name(self) -> str:
        return f"controller-{self.node}-{self.epoch}-{self.end}-{self.kraft_epoch}-{self.checksum:08x}.offer"


def checksum(cluster_id: str, snapshot: bytes) -> int:
    """Return a checksum that detects an incomplete copy, and an offer from another cluster."""
    return crc32(snapshot, crc32(cluster_id.encode()))


def choose(names: Iterable[str], voters: Collection[int], imported: int, folder: str) -> tuple[Offer, int]:
    """Choose among the files ``names`` in ``folder``, and return the offer and the epoch to export.

    ``imported`` is the ``kraft_epoch`` of this controller's image. Offers from before that import are ignored.

    Raises:
        UsageError: A voter's offer is missing.
    """
    offers = [
        Offer(int(found[2]), int(found[3]), int(found[1]), int(found[4]), int(found[5], 16))
        for found in map(_NAME.fullmatch, names)
        if found is not None and int(found[1]) in voters
    ]
    offers = [offer for offer in offers if offer.kraft_epoch + offer.epoch > imported]
    if missing := sorted(set(voters) - {offer.node for offer in offers}):
        raise UsageError(
            f"{folder}: the export is not finished, because the offers of these controllers are missing:"
            f" {', '.join(map(str, missing))}. Run --export on every controller, copy each controller's file from this"
            " folder to the same folder of the others, then run --export again on every controller. A controller"
            " that has finished keeps all offers in quorate-OFFSET-EPOCH/offers"
        )
    chosen = max(offers)
    return chosen, max(offer.kraft_epoch for offer in offers) + chosen.epoch
