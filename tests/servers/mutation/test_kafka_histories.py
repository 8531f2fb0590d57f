"""Directed scenarios detect planted bugs that mix two histories of Kafka's metadata.

They need an operator's mistake, after which nodes stop for good. The random simulation requires that all recover.
"""

from collections.abc import Callable
from functools import partial

import pytest
from tests.servers.mutation.bugs import Patch, patched
from tests.servers.unit.kafka import test_histories as directed
from tests.servers.unit.kafka.quorum import test_initial_state as imports
from tests.servers.unit.kafka.quorum import test_voters as voters

from quorate.servers.consensus.paxos.host import Host
from quorate.servers.consensus.terms import TermHistory
from quorate.servers.kafka.log.directory import LogDirectory
from quorate.servers.kafka.log.files.health import LogHealth
from quorate.servers.kafka.metadata.position import MetadataPosition
from quorate.servers.kafka.quorum import member, voter_changes
from quorate.servers.kafka.quorum.host import ControllerHost

BUGS: dict[str, tuple[Patch, Callable[[], None], str]] = {
    "any-journal-is-imported": (
        Patch(member, "is_imported", lambda disk, epoch: bool(disk.list(""))),
        imports.test_controllers_may_start_alone_and_apache_may_run_in_between,
        "the condition was not met",
    ),
    "copy-dials-the-original": (
        Patch(ControllerHost, "dialled", Host.dialled),
        partial(voters.test_copy_does_not_mix_with_the_original, (1,), dynamic=True),
        "original",
    ),
    "any-file-changes-the-voters": (
        Patch(voter_changes, "agreed_list", lambda voters, lists: min(lists.values(), key=len)),
        voters.test_old_file_of_one_node_does_not_drop_the_other_voters,
        r"\(1,\) == \(1, 2, 3\)",
    ),
    "controllers-compare-nothing": (
        Patch(TermHistory, "fork", lambda self, other: 0),
        partial(directed.test_majority_with_wrong_volumes_does_not_change_the_third_node, "empty"),
        "3 runs on",
    ),
    "brokers-compare-offsets": (
        Patch(MetadataPosition, "is_in", lambda self, history, image: self.offset <= image.offset),
        partial(directed.test_broker_stops_under_a_restored_controller, grown=True, restarts=False),
        "the partition is gone",
    ),
    "position-not-synced": (
        Patch(LogDirectory, "sync_position", lambda self: None),
        directed.test_position_is_durable_before_a_log_is_written,
        "not durable",
    ),
    "rejoined-log-is-trusted": (
        Patch(LogHealth, "rejoined", property(lambda self: False, lambda self, value: None)),
        partial(directed.test_rejoined_replicas_take_the_records_of_the_other_history, [3, 2, 1], 10),
        "given up|has diverged",
    ),
}
"""Each bug's patch, the test that detects it, and a pattern for that test's failure."""


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_detected(name: str) -> None:
    patch, test, failure = BUGS[name]
    with patched(patch), pytest.raises(AssertionError, match=failure):
        test()
