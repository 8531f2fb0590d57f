"""The same raw requests to Apache Kafka 4.4.0 and to ours, in clusters of two nodes: the same codes, texts and shapes."""

from collections.abc import Iterator

import pytest
from tests.compat.kafka.cases import admin, groups, records, versions
from tests.compat.kafka.cases.harness import Case, Place, codes, differences, shape
from tests.support.kafka import APACHE, OURS, Cluster, why_no_apache

pytestmark = pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())

CASES = [*versions.CASES, *admin.CASES, *records.CASES, *groups.CASES]


@pytest.fixture(scope="module")
def places(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Place]]:
    clusters = {kind: Cluster(kind, tmp_path_factory.mktemp(kind), 2) for kind in (APACHE, OURS)}
    found: dict[str, Place] = {}
    try:
        for cluster in clusters.values():
            cluster.start()
        for kind, cluster in clusters.items():
            cluster.serving()
            found[kind] = Place(cluster)
            found[kind].prepare()
        yield found
    finally:
        for place in found.values():
            place.close()
        for cluster in clusters.values():
            cluster.close()


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_same_answer(places: dict[str, Place], case: Case) -> None:
    theirs = shape(case.ask(places[APACHE]))
    assert codes(theirs) == case.codes
    ours = shape(case.ask(places[OURS]))
    if case.ours is None:
        assert differences(ours, theirs) == []
    else:
        assert codes(ours) == case.ours


def test_what_is_advertised_is_a_part_of_theirs(places: dict[str, Place]) -> None:
    """Of every request that we have, no version that they have not; Produce from 0 on, as they say too."""
    # kafka-python takes the answer to a newer version for an old one
    answers = {kind: place.request("ApiVersions", 2) for kind, place in places.items()}
    ranges = {
        kind: {api["api_key"]: (api["min_version"], api["max_version"]) for api in answer["api_keys"]}
        for kind, answer in answers.items()
    }
    for key, (least, greatest) in ranges[OURS].items():
        their_least, their_greatest = ranges[APACHE][key]
        assert least == their_least
        assert greatest <= their_greatest
