"""Directed tests detect planted bugs that acknowledge a new batch as a retry.

These bugs need a producer id that is used twice, which no fault of the simulation causes.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from tests.servers.mutation.bugs import Patch, patched
from tests.servers.unit.kafka.apis import test_reused_producer_ids as directed

from quorate.servers.kafka.controller.result_builder import ResultBuilder
from quorate.servers.kafka.log import partition
from quorate.servers.kafka.log.producer_state import BatchMetadata, ProducerStateManager
from quorate.servers.kafka.protocol import ErrorCode, KafkaError

_check = ProducerStateManager.check
_build = ResultBuilder.__init__


def _old_is_stored(
    self: ProducerStateManager, producer: int, epoch: int, first: int, *arguments: Any, outdated: bool
) -> BatchMetadata | None:
    state = self.states.get(producer)
    if state is not None and state.batches and first < state.batches[0][0]:
        raise KafkaError(ErrorCode.DUPLICATE_SEQUENCE_NUMBER)
    return _check(self, producer, epoch, first, *arguments, outdated=outdated)


def _without_clock(self: ResultBuilder, *arguments: Any, **options: Any) -> None:
    _build(self, *arguments, **options)
    self.wall_ms = 0


_OTHER_RECORDS = partial(directed.test_other_records_with_used_sequence_numbers_are_rejected, restarted=False)
BUGS: dict[str, tuple[Patch, Callable[[], None], str]] = {
    "old-sequence-is-stored": (Patch(ProducerStateManager, "check", _old_is_stored), _OTHER_RECORDS, r"\(46, -1\)"),
    "same-sequence-is-stored": (Patch(partition, "_is_retry", lambda *arguments: True), _OTHER_RECORDS, r"\(0, 2\)"),
    "ids-from-metadata-alone": (
        Patch(ResultBuilder, "__init__", _without_clock),
        directed.test_ids_are_not_issued_again_after_the_metadata_is_lost,
        "3 == 6",
    ),
}
"""Each bug's patch, the test that detects it, and a pattern for that test's failure."""


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_detected(name: str) -> None:
    patch, test, failure = BUGS[name]
    with patched(patch), pytest.raises(AssertionError, match=failure):
        test()
