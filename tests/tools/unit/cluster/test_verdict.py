"""The verdict on the evidence of several members, and on the responses of the originals."""

from collections.abc import Sequence

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from quorate.cluster.services import SERVICES
from quorate.cluster.verdict import DISAGREES, NOT_SERVING, SERVING, UNREACHABLE, Verdict, verdict_of
from quorate.common.health import CLUSTER, LEADER, LOG, MARKER, MEMBERS, TERM, Health

pytestmark = pytest.mark.slow

VIEW = {CLUSTER: "c", LOG: "1", LEADER: "member 1", TERM: "2", MEMBERS: "1, 2, 3"}
GOOD = Health(view=VIEW)


def on_responses(service: str, *members: Sequence[bytes]) -> Verdict:
    return verdict_of({str(number): SERVICES[service].evidence(one) for number, one in enumerate(members, 1)})


def test_members_that_agree_on_all_that_they_know_are_green() -> None:
    assert verdict_of({"a": GOOD, "b": Health(view={LEADER: "member 1"})}) == ({"a": SERVING, "b": SERVING}, {}, True)


@pytest.mark.parametrize("key", VIEW)
def test_the_minority_of_a_disagreement_does_not_serve(key: str) -> None:
    other = Health(view=VIEW | {key: "other"})
    verdict = verdict_of({"a": GOOD, "b": other, "c": GOOD}, members_only=True)
    assert (verdict.green, verdict.states) == (False, {"a": SERVING, "b": DISAGREES, "c": SERVING})
    (problem,) = verdict.problems
    assert f"{VIEW[key]} on a, c; other on b. " in problem
    assert ("different clusters" in problem) == (key in (CLUSTER, LOG))
    assert verdict_of({"a": GOOD, "b": other}).states == {"a": DISAGREES, "b": DISAGREES}


def test_the_outdated_knowledge_of_an_unconfirmed_member_is_ignored() -> None:
    cut_off = Health("no quorum", ["partitions are offline"], VIEW | {LEADER: "member 2"})
    verdict = verdict_of({"a": GOOD, "b": cut_off, "c": None})
    assert (verdict.green, verdict.states) == (False, {"a": SERVING, "b": NOT_SERVING, "c": UNREACHABLE})
    assert list(verdict.problems.values()) == [["b"], ["c"]]


@pytest.mark.parametrize("members_only", [False, True])
def test_problems_of_the_cluster_take_no_member_out_of_service(members_only: bool) -> None:
    verdict = verdict_of(dict.fromkeys("ab", Health("", ["offline"])), members_only=members_only)
    assert verdict == ({"a": SERVING, "b": SERVING}, {"offline": ["a", "b"]}, members_only)


@pytest.mark.parametrize(
    ("modes", "green"),
    [
        ("leader follower observer", True),
        ("standalone", True),
        ("leader follower standalone", False),
        ("follower standalone", False),
        ("standalone standalone", False),
        ("leader follower leader", False),
        ("read-only", False),
    ],
)
def test_modes_of_apache_zookeeper(modes: str, green: bool) -> None:
    assert on_responses("zookeeper", *([b"", f"Mode: {mode}\n".encode()] for mode in modes.split())).green == green


@pytest.mark.parametrize("port", [6379, 6380])
def test_sentinels_must_name_the_same_master(port: int) -> None:
    def info(port: int) -> list[bytes]:
        text = b"sentinel_masters:1\r\nmaster0:name=m,status=ok,address=10.0.0.1:%d,slaves=1,sentinels=2\r\n" % port
        return [b"$%d\r\n%b\r\n-ERR unknown subcommand\r\n" % (len(text), text)]

    assert on_responses("sentinel", info(6379), info(port)).green == (port == 6379)


@given(st.binary(max_size=60), st.sampled_from([b"", b"[]", b'{"problem": 1}', b'{"view": {}}']))
@example(b"R\0\0\0", b"")
@example(b"HTTP/1.", b"")
def test_malformed_responses_are_not_green(noise: bytes, health: bytes) -> None:
    body = noise + MARKER.encode() + health
    for name, service in SERVICES.items():
        if name == "http" and noise.startswith((b"HTTP/1.0 ", b"HTTP/1.1 ")):
            continue  # For this service alone, any status line is a valid response.
        for response in (noise, body, (len(body).to_bytes(4) + body) * 3):
            found = service.evidence([response] * len(service.probes))
            assert found is None or found.problem, name
