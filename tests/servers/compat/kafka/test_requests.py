"""Two-node clusters of Apache Kafka 4.4.0 and Quorate return the same codes, messages and fields for raw requests."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from tests.servers.compat.kafka.cases import admin, groups, records, versions
from tests.servers.compat.kafka.cases.harness import Case, Harness, codes, differences, normalize
from tests.support.kafka import APACHE, OURS, Cluster, why_no_apache
from tests.support.recordings import Original, Recording

CASES = [*versions.CASES, *admin.CASES, *records.CASES, *groups.CASES]


@contextmanager
def running(kind: str, folder: Path) -> Iterator[Harness]:
    if kind == APACHE and (reason := why_no_apache()):
        pytest.skip(reason)
    with Cluster(kind, folder, 2) as cluster, closing(Harness(cluster)) as harness:
        harness.prepare()
        yield harness


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Harness]:
    with running(OURS, tmp_path_factory.mktemp(OURS)) as harness:
        yield harness


@pytest.fixture(scope="module")
def apache(recording: Recording, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original[Harness]]:
    with Original(recording, lambda: running(APACHE, tmp_path_factory.mktemp(APACHE))) as original:
        yield original


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_responses_match(ours: Harness, apache: Original[Harness], case: Case) -> None:
    theirs = apache.responses(lambda harness: normalize(case.run(harness)))
    assert codes(theirs) == case.codes
    found = normalize(case.run(ours))
    if case.ours is None:
        assert differences(found, theirs) == []
    else:
        assert codes(found) == case.ours


def version_ranges(harness: Harness) -> dict[int, tuple[int, int]]:
    # kafka-python decodes the response to a newer version as an old one.
    rows = harness.request("ApiVersions", 2)["api_keys"]
    return {api["api_key"]: (api["min_version"], api["max_version"]) for api in rows}


def test_advertised_versions_are_a_subset_of_kafkas(ours: Harness, apache: Original[Harness]) -> None:
    """Quorate advertises no version that Kafka lacks. Like Kafka, it advertises Produce from version 0."""
    theirs = apache.responses(version_ranges)
    for key, (lowest, highest) in version_ranges(ours).items():
        their_lowest, their_highest = theirs[key]
        assert lowest == their_lowest
        assert highest <= their_highest
