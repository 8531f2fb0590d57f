"""A response keeps only the entries that its token may read."""

import json
from typing import Any

import pytest

from quorate.consul.acl.resolver import Authorizer
from quorate.consul.acl.rules import Rules, parse
from quorate.consul.catalog import acl_filter
from quorate.consul.catalog.acl_filter import AclFilter, AclFilterCache

READER = Authorizer(
    rules=Rules(
        parse(" ".join(f'{kind} "shown" {{ policy = "read" }}' for kind in ("node", "service", "event"))), False
    )
)
PAIRS = [(node, service) for node in ("shown", "hidden") for service in ("shown", "hidden")]
SHOWN, HIDDEN = {"Service": "shown"}, {"Service": "hidden"}
NO_NODE = {"Node": None, "Services": None}


@pytest.mark.parametrize(
    ("shown", "entries"),
    [
        (acl_filter.nodes, [{"Node": "shown"}, {"Node": "hidden"}]),
        (acl_filter.events, [{"Name": "shown"}, {"Name": "hidden"}]),
        (acl_filter.catalog_services, [{"Node": node, "ServiceName": service} for node, service in PAIRS]),
        (acl_filter.checks, [{"Node": node, "ServiceName": service} for node, service in PAIRS]),
        (acl_filter.checks, [{"Node": node, "ServiceName": ""} for node in ("shown", "hidden")]),
        (acl_filter.instances, [{"Node": {"Node": node}, "Service": {"Service": service}} for node, service in PAIRS]),
    ],
)
def test_an_entry_needs_read_access_to_everything_that_it_names(shown: AclFilter, entries: list[Any]) -> None:
    assert shown(READER, entries) == entries[:1]


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (None, None),
        (NO_NODE, NO_NODE),
        ({"Node": {"Node": "hidden"}, "Services": {"a": SHOWN}}, None),
        ({"Node": {"Node": "hidden"}, "Services": [SHOWN]}, NO_NODE),
        (
            {"Node": {"Node": "shown"}, "Services": {"a": SHOWN, "b": HIDDEN}},
            {"Node": {"Node": "shown"}, "Services": {"a": SHOWN}},
        ),
        ({"Node": {"Node": "shown"}, "Services": [SHOWN, HIDDEN]}, {"Node": {"Node": "shown"}, "Services": [SHOWN]}),
    ],
)
def test_a_hidden_node_looks_like_a_missing_one_and_a_hidden_service_is_omitted(found: Any, expected: Any) -> None:
    assert acl_filter.services_of_node(READER, found) == expected


def body(*services: str) -> bytes:
    return json.dumps({name: [] for name in services}).encode()


def test_a_body_without_hidden_entries_is_returned_itself() -> None:
    whole = body("shown")
    assert AclFilterCache().part(READER, acl_filter.services, whole) is whole


def test_clients_share_a_filtered_body_until_newer_ones_fill_the_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(acl_filter, "_KEPT_BYTES_MAX", 100)
    cache, bodies = AclFilterCache(), [body("shown", f"hidden-{number}") for number in range(3)]
    parts = [cache.part(READER, acl_filter.services, one) for one in bodies]
    assert parts == [b'{"shown":[]}'] * 3
    shared = [cache.part(READER, acl_filter.services, bodies[at]) is parts[at] for at in (2, 1, 0)]
    assert shared == [True, True, False]
