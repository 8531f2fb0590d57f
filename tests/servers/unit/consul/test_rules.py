"""Parsing and precedence of Consul's ACL rules."""

import re

import pytest

from quorate.servers.consul.acl.rules import Rules, parse

pytestmark = pytest.mark.slow

TEXT = """
// from the narrowest to the widest
key "a/b" { policy = "deny" }   # not even that
key_prefix "a/" { policy = "write" }
key_prefix "" { policy = "read" }
/* of proxies */ service "w\\u0065b" { policy = "write", intentions = "read" }
operator = "read"
"""


def test_exact_name_wins_over_longest_prefix() -> None:
    rules = Rules(parse(TEXT), allowed=False)
    found = {
        name: (rules.allows("key", name, False), rules.allows("key", name, True)) for name in ("a/b", "a/bc", "b", "")
    }
    assert found == {"a/b": (False, False), "a/bc": (True, True), "b": (True, False), "": (True, False)}
    assert rules.allows("service", "web", True)
    assert not rules.allows("service", "web-1", False)
    assert (rules.allows("operator", "", False), rules.allows("operator", "", True)) == (True, False)


def test_prefix_access_requires_every_rule_below_the_prefix() -> None:
    rules = Rules(parse(TEXT), allowed=False)
    assert [rules.allows_prefix("key", prefix, True) for prefix in ("a/", "a/bc", "a", "")] == [
        False,
        True,
        False,
        False,
    ]
    assert [rules.allows_prefix("key", prefix, False) for prefix in ("a/", "a/bc", "b", "")] == [
        False,
        True,
        True,
        False,
    ]


def test_rules_for_other_resource_types_do_not_limit_a_prefix() -> None:
    assert Rules(parse('node "a" { policy = "deny" }'), allowed=True).allows_prefix("key", "", True)


def test_the_list_policy_allows_reading_keys() -> None:
    assert parse('key_prefix "a" { policy = "list" }') == parse('key_prefix "a" { policy = "read" }')


def test_a_rule_without_effect_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    assert parse('misspelled "a" { policy = "deny" }') == []
    assert "an ACL rule for 'misspelled' has no effect" in caplog.text


def test_default_policy_applies_when_no_rule_matches() -> None:
    rules = Rules(parse('key "a" { policy = "read" }'), allowed=True)
    assert [rules.allows(kind, "a", True) for kind in ("key", "node", "operator", "acl")] == [False, True, True, False]


@pytest.mark.parametrize("first", ["read", "write", "deny"])
def test_strictest_of_duplicate_rules_wins(first: str) -> None:
    text = "".join(f'node "n" {{ policy = "{policy}" }}\n' for policy in (first, "write", "read"))
    assert Rules(parse(text), allowed=False).allows("node", "n", True) == (first != "deny")


@pytest.mark.parametrize(
    ("text", "policy"),
    [
        ('{"key_prefix": {"a": {"policy": "deny"}}, "key_prefix": {"": {"policy": "read"}}}', "deny"),
        ('{"key": {"a": {"policy": "deny"}, "a": {"policy": "read"}}}', "deny"),
        ('{"key": {"a": {"policy": "write", "policy": "read"}}}', "read"),
        ('{"key": {"a": {"policy": "read", "Policy": "deny"}}}', "deny"),
        ('{"key_prefix": {}, "key": {"a": {"policy": "read", "other": "x"}}}', "read"),
        ('{"operator": "write", "operator": "read"}', "read"),
        ('operator = "write" operator = "read"', "read"),
        ('operator = "write" operator = ""', "deny"),
        ('{"key": [{"a": [{"policy": "read"}]}]}', "read"),
        ('{"key_prefix": [{"a": {"policy": "deny"}}, {"": {"policy": "read"}}]}', "deny"),
        ('{"key": {"a": [{"policy": "deny"}, {"policy": "read"}]}}', "deny"),
        ('key_prefix "" { policy = "read" } KEY "a" { policy = "Deny" }', "deny"),
        ('key "a" { policy = "READ" } keys "a" { policy = "write" } later = 1', "read"),
        ('namespace "default" { key "a" { policy = "write" } } identity_prefix "" { policy = "write" }', "deny"),
    ],
)
def test_repeated_keys_have_the_same_effect_as_in_consul(text: str, policy: str) -> None:
    rules = Rules(parse(text), allowed=False)
    resource = ("operator", "") if "operator" in text else ("key", "a")
    assert (rules.allows(*resource, False), rules.allows(*resource, True)) == (policy == "read", False)


def test_rules_for_the_mesh_are_valid() -> None:
    assert [rule.kind for rule in parse('mesh = "write" peering = "read" acl = "read"')] == ["mesh", "peering", "acl"]


@pytest.mark.parametrize("name", [r"\xc3\xa9", r"\303\251", r"\u00e9", r"\U000000e9", "é"])
def test_hex_and_octal_escapes_are_bytes_of_utf_8(name: str) -> None:
    rules = Rules(parse(f'key "{name}" {{ policy = "deny" }}'), allowed=True)
    assert not rules.allows("key", "é", False)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('\nmesh = "all"', "line 2: mesh: invalid policy 'all', expected read, write or deny"),
        ('key "a" { policy = "all" }', "line 1: key: invalid policy 'all', expected read, write or deny"),
        ('key "a" {\n policies = "read" }', "line 2: expected policy, found policies"),
        ('key "a" {}', "line 1: expected policy, found nothing"),
        ('node "a" { policy = "list" }', "line 1: node: invalid policy 'list'"),
        ('key { policy = "read" }', "line 1: key: expected"),
        ('{"operator": ["read"]}', "line 1: operator: invalid policy"),
        ('key "a"', "line 1: expected {, found the end"),
        ('key "a" {', "line 1: expected a key or }, found the end"),
        ('key = "read"', 'line 1: key: expected key "name" { policy = "read" }'),
        ('operator "x" { policy = "read" }', 'line 1: operator: expected operator = "read"'),
        ('key "a" { policy = read }', "line 1: expected a quoted string or another value, found a word without quotes"),
        (r'key_prefix "\xc3" { policy = "deny" }', "line 1: the escapes in a string are not valid UTF-8"),
        (r'key "\ud83d" { policy = "deny" }', "line 1: the escapes in a string are not valid UTF-8"),
        ("key 'a'", "line 1: expected = or {, found '"),
        ('{\n"key": ["a"]}', "line 2: key: expected"),
    ],
)  # fmt: skip
def test_syntax_error_reports_its_line(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=f"^{re.escape(message)}"):
        parse(text)
