"""Templates of prepared queries: what Consul's answers in tests/compat do not show."""

import json
from typing import Any
from unittest.mock import MagicMock

import pytest

from quorate.consul.acl.resolver import ALLOW_ALL
from quorate.consul.errors import HttpError
from quorate.consul.query.prepared_queries import QueryEndpoints
from quorate.consul.query.templates import TemplateError, render
from quorate.net.http.message import Request


def template(service: str, pattern: str = "") -> dict[str, Any]:
    return {
        "Name": "a-",
        "Template": {"Type": "name_prefix_match", "Regexp": pattern, "RemoveEmptyTags": False},
        "Service": {"Service": service, "Tags": None},
    }


def test_a_hostile_pattern_takes_no_time() -> None:
    """Python's own ``re`` would not end."""
    assert render(template("${match(0)}!", "^(a+)+$"), "a" * 1000 + "b")["Service"]["Service"] == "!"


def test_a_template_cannot_be_made_to_fill_the_memory() -> None:
    body = json.dumps(template("${name.full}" * 2000)).encode()
    request = Request("POST", "/v1/query", [], {}, body, ("10.0.0.5", 1))
    request.authorizer = ALLOW_ALL
    with pytest.raises(HttpError, match=r"Service has 24[0-9]{3} bytes, expected at most 16384"):
        QueryEndpoints(MagicMock()).collection(request, "")


@pytest.mark.parametrize(
    ("pattern", "why"),
    [
        ("a" * 1025, "1025 characters, expected at most 1024"),
        ("(a)" * 33, "33 groups, expected at most 32"),
        ("a{900}b{900}c{900}d{900}e{900}", "instructions when compiled, expected at most 4000"),
    ],
    ids=["length", "groups", "program"],
)
def test_a_pattern_is_bounded_whenever_it_is_used(pattern: str, why: str) -> None:
    """So the limits also hold for a query that an older build has stored."""
    with pytest.raises(TemplateError, match=why):
        render(template("web", pattern), "a-b")


@pytest.mark.parametrize("pattern", [r"^(\pL+)-(\pL+)$", "^(.{1,63})-(.{1,63})$", "(a)-(b)" + "(c)?" * 30])
def test_usual_patterns_are_within_the_bounds(pattern: str) -> None:
    assert render(template("${match(2)}", pattern), "a-b")["Service"]["Service"] == "b"
