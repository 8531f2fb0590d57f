"""Stored values and names as the console shows them, its URLs, and its plots."""

from urllib.parse import parse_qsl, urlsplit

import pytest

from quorate.cluster.inspection.kafka import Group, GroupOffset
from quorate.console.history import Plots
from quorate.console.query import Query, url
from quorate.console.values import display_of, finder, visible
from quorate.console.views.kafka import total_lag
from quorate.errors import UsageError

pytestmark = pytest.mark.slow


def text_of(data: bytes, limit: int = 1000) -> str:
    return "".join(text for _, text in display_of(data, limit).tokens)


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (None, "null"),
        (b"", "empty"),
        (b' {"a": []}', "JSON"),
        (b'{"a": ', "text"),
        ("日本\n".encode(), "text"),
        (b"\xff", "binary"),
        (b'\0\0\0\0\1{"a": 1}', "binary"),
    ],
)
def test_format(data: bytes | None, expected: str) -> None:
    assert display_of(data, 100).format == expected


def test_json_is_indented_but_not_changed() -> None:
    assert text_of(rb'{"a":1.10,"a":[1e400,{ }],"b\"":"x,:"}') == (
        '{\n  "a": 1.10,\n  "a": [\n    1e400,\n    {}\n  ],\n  "b\\"": "x,:"\n}'
    )


@pytest.mark.parametrize(
    "data", ["é".encode() * 500, b"\xff" * 1000, b"[" * 300 + b"]" * 300, b'["%b"]' % (b"x" * 999)]
)
def test_a_long_value_is_cut(data: bytes) -> None:
    assert display_of(data, 101).cut
    assert 50 <= len(text_of(data, 101)) < 4000


def test_invisible_characters_are_shown() -> None:
    assert visible("a\u202e\0\udcff\n\té") == "a\\u202e\\x00\\udcff\n\té"


@pytest.mark.parametrize("name", ["", "../..", "a&b=c#d +%2F", "\udcff\0", "日本"])
def test_every_name_survives_a_url(name: str) -> None:
    query = urlsplit(url("kv/key", key=name)).query
    assert Query("", parse_qsl(query, keep_blank_values=True, errors="strict")).required("key") == name


def test_pages_are_filtered_and_stay_in_range() -> None:
    page = Query("", [("q", "A1"), ("page", "99")]).page([f"a{number}" for number in range(200)], str)
    assert (page.number, page.total, len(page.rows)) == (3, 111, 11)
    with pytest.raises(UsageError, match="page is '-1'"):
        Query("", [("page", "-1")]).page([])


def test_a_rate_ignores_counters_that_appear_vanish_or_restart() -> None:
    times = iter(range(1000, 2000, 2))
    plots = Plots(lambda: next(times))
    for counters in ({"a": 100}, {"a": 110, "b": 9000}, {"b": 9004}, {"a": 500, "b": 0}):
        points = plots.rate("records", counters)
    assert points == ([1002, 1004, 1006], [5, 2, 0])


def test_unknown_lag_is_not_zero() -> None:
    def group(committed: int | None, lag: int | None) -> Group:
        return Group("shop", "classic", "Empty", "", 1, [], [GroupOffset("orders", 0, committed, None, lag, None)])

    known, uncommitted, idle = group(1, 4), group(None, 3), Group("idle", "classic", "Empty", "", 1, [], [])
    assert [total_lag(groups) for groups in ([], [known, known, uncommitted, idle])] == [0, 11]
    assert [total_lag([known, offline]) for offline in (group(1, None), group(None, None))] == [None, None]
    plots = Plots(iter((10.0, 20.0, 30.0, 40.0)).__next__)
    for lag in (4, None, None):
        plots.gauge("lag", lag)
    assert plots.gauge("lag", 5) == ([10, 20, 40], [4, None, 5])


@pytest.mark.parametrize(
    ("text", "data", "is_found"),
    [
        ("上海", rb'{"city": "\u4e0a\u6d77"}', True),
        ("上海", rb'{"city": "\u4E0A\u6D77"}', True),
        ('"city": "上海"', '{"city":"上海"}'.encode(), True),
        ('{ "a": 1, "b": 2 }', b'{"A":1,"b":2}', True),
        ("a b", b"ab", False),
        ("北京", rb'{"city": "\u4e0a\u6d77"}', False),
        ("", b"", True),
    ],
)
def test_a_search_finds_json_however_it_is_written(text: str, data: bytes, is_found: bool) -> None:
    assert finder(text)(data) == is_found
