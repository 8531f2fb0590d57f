"""Tests for the choice of the snapshot that the controllers export.

tests/servers/integration/kafka/test_export.py runs the whole export.
"""

import pytest

from quorate.errors import UsageError
from quorate.node.kafka.export_offers import Offer, choose

OFFERS = [Offer(9, 500, 1, 70, 0), Offer(10, 100, 2, 50, 0xAB), Offer(10, 99, 3, 50, 0), Offer(11, 1, 4, 99, 0)]
NAMES = [*(offer.name for offer in OFFERS), "notes.txt"]


def test_voter_with_the_highest_epoch_and_then_offset_wins() -> None:
    assert choose(NAMES, (1, 2, 3), 50, "here") == (OFFERS[1], 70 + 10)


def test_majority_of_offers_is_not_enough() -> None:
    with pytest.raises(UsageError, match=r"missing: 5\."):
        choose(NAMES, (1, 2, 5), 50, "here")


def test_offer_from_an_earlier_export_is_ignored() -> None:
    earlier = Offer(48, 20, 5, 2, 0)
    with pytest.raises(UsageError, match=r"missing: 5\."):
        choose([*NAMES, earlier.name], (1, 2, 5), 50, "here")
