"""Filter expressions and regular expressions, without a server. tests/servers/compat compares them with Consul."""

import random
import re

import pytest
from tests.support import soaking

from quorate.common.regex import Regex, RegexError
from quorate.servers.consul.catalog.filters import DEPTH_MAX, LENGTH_MAX, compile_filter
from quorate.servers.consul.catalog.selectors import INSTANCE
from quorate.servers.consul.protocol.errors import HttpError

pytestmark = pytest.mark.slow

WEB = {
    "Node": {"Node": "n1", "Meta": None},
    "Service": {"ID": "w1", "Service": "web", "Tags": ["a"], "Meta": {"env": "prod"}, "Port": 80},
    "Checks": [{"Status": "passing"}, {"Status": "warning"}],
}


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ('Service.Port == 80 and ("a" in Service.Tags or Service.ID == other)', True),
        ("not Service.Port == 80 or Checks.Status == warning", True),
        ("Service.Port == 81 or Service.Port == 80 and Service.ID == other", False),
        ("Node.Meta is empty", True),
        ('Service.Meta.zone != "x"', True),
        ('Service.Meta.zone == ""', False),
        ("Service.Address == ``", True),
    ],
)
def test_expressions(expression: str, expected: bool) -> None:
    assert compile_filter(expression, INSTANCE)(WEB) is expected


@pytest.mark.parametrize(
    "expression",
    [
        "(" * (DEPTH_MAX + 2) + "Service.ID == a",
        "Service.ID == " + "a" * LENGTH_MAX,
        "Service.ID == a or ",
        "\0",
        "and",
    ],
)
def test_invalid_expression_is_rejected(expression: str) -> None:
    with pytest.raises(HttpError, match="Failed to create boolean expression evaluator"):
        compile_filter(expression, INSTANCE)


def test_random_text_compiles_or_raises_http_error() -> None:
    seed = soaking.seed()
    rng = random.Random(seed)
    words = [
        "Service.ID",
        "Checks",
        "==",
        "!=",
        "in",
        "not",
        "is",
        "empty",
        "and",
        "or",
        "(",
        ")",
        "matches",
        '"a"',
        "`",
        "[",
        "1",
        " ",
    ]
    for _ in range(3000):
        text = "".join(rng.choice(words) + rng.choice(("", " ")) for _ in range(rng.randrange(9)))
        try:
            compile_filter(text, INSTANCE)(WEB)
        except HttpError:
            continue
        except Exception as error:
            error.add_note(f"seed {seed}: {text!r}")
            raise


def random_pattern(rng: random.Random, depth: int = 0) -> str:
    kind = rng.randrange(9 if depth < 4 else 3)
    if kind < 2:
        return rng.choice("ab.")
    if kind == 2:
        return rng.choice(["[ab]", "[^a]", "[a-c]", r"\w", r"\D"])
    inner = random_pattern(rng, depth + 1)
    if kind == 4:
        return f"(?:{inner}|{random_pattern(rng, depth + 1)})"
    if kind == 5:
        return f"({inner})" + rng.choice(["*", "+", "?", "{2}", "{1,2}", "{0,}", "*?"])
    if kind > 7:
        return rng.choice([f"^{inner}", f"{inner}$"])
    return inner + random_pattern(rng, depth + 1)


def test_regex_agrees_with_python_re() -> None:
    seed = soaking.seed()
    rng = random.Random(seed)
    for _ in range(3000):
        pattern, text = random_pattern(rng), "".join(rng.choice("abc") for _ in range(rng.randrange(6)))
        assert Regex(pattern, max_length=LENGTH_MAX).search(text) is bool(re.search(pattern, text)), (
            seed,
            pattern,
            text,
        )


@pytest.mark.parametrize(
    "pattern", ["(", ")", "a**", "*", "[a", "[b-a]", "a{2000}", "((((){900}){900}){900}){900}", "\\", "(?P<", "(" * 99]
)
def test_invalid_regex_is_rejected(pattern: str) -> None:
    with pytest.raises(RegexError):
        Regex(pattern, max_length=LENGTH_MAX)


def test_pathological_regex_terminates() -> None:
    """A backtracking engine would not finish this search."""
    assert not Regex("(a*)*(a|a)*(a*)*b$", max_length=LENGTH_MAX).search("a" * 10_000 + "c")


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("^[^p]", ["dev"]),
        ("(?i)^[^p]", ["dev"]),
        (r"\bprod\b", ["prod", "pre prod"]),
        (r"^\pL+$", ["prod", "dev"]),
        ("(?s)^d.v$", ["dev"]),
        ("^d(?i)EV$", ["dev"]),
    ],
)
def test_matches_selects_the_same_entries_as_consul(pattern: str, expected: list[str]) -> None:
    """The expected results are those of Consul 1.8.7."""
    matches = compile_filter(f"Service.Meta.env matches `{pattern}`", INSTANCE)
    assert [env for env in ("prod", "dev", "pre prod") if matches({"Service": {"Meta": {"env": env}}})] == expected


def test_matches_accepts_a_missing_value_and_a_lone_surrogate() -> None:
    assert compile_filter("Service.Address matches `^$`", INSTANCE)(WEB)
    assert compile_filter("Service.ID matches `^a.b$`", INSTANCE)({"Service": {"ID": "a\ud800b"}})


def test_the_patterns_of_one_filter_share_a_size_limit() -> None:
    assert compile_filter(" or ".join(f"Service.ID matches `^w{n}$`" for n in range(200)), INSTANCE)(WEB)
    with pytest.raises(HttpError, match="the regular expressions are too large"):
        compile_filter(" or ".join(rf"Service.ID matches `\pL{{9}}{n}`" for n in range(200)), INSTANCE)
