"""Creating and parsing global transaction IDs, and validating participant and space names."""

import pytest

from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.transactions import gtid as gtids
from quorate.transactions.gtid import new, parse

pytestmark = pytest.mark.slow

NOW = 1_700_000_000.125


@pytest.mark.parametrize("timeout", [0.001, 0.5, 5.0, 3600.0, gtids.TIMEOUT_MAX / SECOND])
@pytest.mark.parametrize("random", [0, 1, (1 << 80) - 1])
@pytest.mark.parametrize("space", ["a", "shop", "a-b_c-0", "x" * gtids.SPACE_MAX])
def test_gtid_encodes_space_and_deadline(space: str, random: int, timeout: float) -> None:
    made = new(space, NOW, timeout, random, gtids.new_enrollment(random))
    assert len(made.text) <= 64, "XA's limit"
    found = parse(made.text)
    assert found is not None
    assert (found, found.space, found.began, found.deadline) == (made, made.space, made.began, made.deadline)
    assert found.enrollment == made.enrollment != ""
    assert found.deadline == pytest.approx(NOW + timeout, abs=0.001)


def test_gtids_sort_by_start_time() -> None:
    names = [new("a", NOW + number, 5.0, 7).text for number in range(100)]
    assert names == sorted(names)


@pytest.mark.parametrize("timeout", [0.0, -1.0, 0.0001, gtids.TIMEOUT_MAX / SECOND + 1, float("inf"), float("nan")])
def test_invalid_timeout_is_rejected(timeout: float) -> None:
    with pytest.raises(UsageError, match="expected"):
        new("a", NOW, timeout, 0)


GOOD = new("shop", NOW, 5.0, 1).text


@pytest.mark.parametrize(
    "text",
    [
        "",
        "q",
        "q.",
        GOOD + " ",
        GOOD + "\n",
        " " + GOOD,
        GOOD.upper(),
        GOOD.replace("q.", "p."),
        GOOD + "/orders",
        GOOD[:-4],
        GOOD.replace("shop", "Shop"),
        GOOD.replace("shop", "s" * 21),
        GOOD.replace("shop", ""),
        "q.shop.01hf7yat",
        "q.shop." + "u" * 26 + ".4w8",
        "q.shop." + "0" * 26 + ".",
        "x" * 100_000,
        "q.shop." + "0" * 26 + ".999999999",
        "q.shop.٠" + "0" * 25 + ".4w8",
        # Invalid timeouts: years, just over the maximum, and zero.
        "q.shop." + "0" * 26 + ".zzzzzzzz",
        f"q.shop.{'0' * 26}.{gtids._timeout_text(86_400_001)}",
        "q.shop." + "0" * 26 + ".0",
    ],
)
def test_malformed_gtid_is_not_parsed(text: str) -> None:
    assert parse(text) is None


@pytest.mark.parametrize("name", ["", "A", "a b", "a/b", "a'b", "x" * 41, "é", "a\n"])
def test_invalid_participant_and_space_names_are_rejected(name: str) -> None:
    for check in (gtids.check_name, gtids.check_space):
        with pytest.raises(UsageError, match="expected 1 to"):
            check(name)
