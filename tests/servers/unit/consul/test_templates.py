"""Prepared query templates: the limits that the comparison with Consul in tests/servers/compat does not cover."""

import re
from typing import Any

import pytest
from tests.support.virtual_servers import VirtualServers

from quorate.servers.consul.endpoints.query.templates import TemplateError, render

pytestmark = pytest.mark.slow


def template(service: str, pattern: str = "") -> dict[str, Any]:
    return {
        "Name": "a-",
        "Template": {"Type": "name_prefix_match", "Regexp": pattern, "RemoveEmptyTags": False},
        "Service": {"Service": service, "Tags": None},
    }


def test_pathological_pattern_terminates() -> None:
    """Python's ``re`` would not finish this match."""
    assert render(template("${match(0)}!", "^(a+)+$"), "a" * 1000 + "b")["Service"]["Service"] == "!"


def test_template_size_is_limited() -> None:
    with VirtualServers() as servers:
        response = servers.request(1, "POST", "/v1/query", template("${name.full}" * 2000)).response
    assert response is not None
    assert re.search(rb"Service has 24[0-9]{3} bytes, expected at most 16384", response.body)


@pytest.mark.parametrize(
    ("pattern", "message"),
    [
        ("a" * 1025, "1025 characters, expected at most 1024"),
        ("(a)" * 33, "33 groups, expected at most 32"),
        ("a{900}b{900}c{900}d{900}e{900}", "instructions when compiled, expected at most 4000"),
    ],
    ids=["length", "groups", "program"],
)
def test_pattern_limits_are_checked_on_every_use(pattern: str, message: str) -> None:
    """The limits therefore also apply to a query that an older build stored."""
    with pytest.raises(TemplateError, match=message):
        render(template("web", pattern), "a-b")


@pytest.mark.parametrize("pattern", [r"^(\pL+)-(\pL+)$", "^(.{1,63})-(.{1,63})$", "(a)-(b)" + "(c)?" * 30])
def test_typical_patterns_are_within_the_limits(pattern: str) -> None:
    assert render(template("${match(2)}", pattern), "a-b")["Service"]["Service"] == "b"
