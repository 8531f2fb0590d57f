"""Two-node clusters of Apache Kafka 4.4.0 and Quorate return the same codes, messages and fields for raw requests."""

from collections.abc import Iterator

import pytest
from tests.compat.kafka.cases import admin, groups, records, versions
from tests.compat.kafka.cases.harness import Case, Harness, codes, differences, normalize
from tests.support.kafka import APACHE, OURS, Cluster, why_no_apache

pytestmark = pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())

CASES = [*versions.CASES, *admin.CASES, *records.CASES, *groups.CASES]


@pytest.fixture(scope="module")
def harnesses(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Harness]]:
    clusters = {kind: Cluster(kind, tmp_path_factory.mktemp(kind), 2) for kind in (APACHE, OURS)}
    found: dict[str, Harness] = {}
    try:
        for cluster in clusters.values():
            cluster.start()
        for kind, cluster in clusters.items():
            cluster.serving()
            found[kind] = Harness(cluster)
            found[kind].prepare()
        yield found
    finally:
        for harness in found.values():
            harness.close()
        for cluster in clusters.values():
            cluster.close()


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_responses_match(harnesses: dict[str, Harness], case: Case) -> None:
    theirs = normalize(case.run(harnesses[APACHE]))
    assert codes(theirs) == case.codes
    ours = normalize(case.run(harnesses[OURS]))
    if case.ours is None:
        assert differences(ours, theirs) == []
    else:
        assert codes(ours) == case.ours


def test_advertised_versions_are_a_subset_of_kafkas(harnesses: dict[str, Harness]) -> None:
    """Quorate advertises no version that Kafka lacks. Like Kafka, it advertises Produce from version 0."""
    # kafka-python decodes the response to a newer version as an old one.
    responses = {kind: harness.request("ApiVersions", 2) for kind, harness in harnesses.items()}
    ranges = {
        kind: {api["api_key"]: (api["min_version"], api["max_version"]) for api in response["api_keys"]}
        for kind, response in responses.items()
    }
    for key, (lowest, highest) in ranges[OURS].items():
        their_lowest, their_highest = ranges[APACHE][key]
        assert lowest == their_lowest
        assert highest <= their_highest
