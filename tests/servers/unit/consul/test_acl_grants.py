"""The identities, templated policies and expiration time of a token, from its request to its rules."""

import re
from typing import Any

import pytest

from quorate.servers.consul.acl.resolver import ZERO_TIME
from quorate.servers.consul.acl.rules import Rule, Rules
from quorate.servers.consul.endpoints.acl.expiration import format_time, parse_expiration
from quorate.servers.consul.endpoints.acl.grants import identity_rules, identity_services, parse_grants
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.consul.protocol.go_json import Fields

NOW_MS = 1_800_000_000_000


def grants(**fields: object) -> dict[str, Any]:
    return parse_grants(Fields(fields, "invalid"), "token")


def service(name: str, *datacenters: str) -> dict[str, object]:
    return {"ServiceName": name, **({"Datacenters": list(datacenters)} if datacenters else {})}


def template(kind: str, name: str, *datacenters: str) -> dict[str, object]:
    return {"TemplateName": f"builtin/{kind}", "TemplateVariables": {"Name": name}, "Datacenters": list(datacenters)}


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"ServiceIdentities": [{}]}, "missing the service name field on this token"),
        ({"ServiceIdentities": [service("Web")]}, 'Service identity "Web" has an invalid name'),
        ({"ServiceIdentities": [service("web", "dc1")], "Local": True}, "datacenters on a local token"),
        ({"NodeIdentities": [{"Datacenter": "dc1"}]}, "missing the node name field"),
        ({"NodeIdentities": [{"NodeName": "n"}]}, "missing the datacenter field"),
        ({"NodeIdentities": [{"NodeName": "n:", "Datacenter": "dc1"}]}, "Node identity has an invalid name"),
        ({"TemplatedPolicies": [template("node", "")]}, '"builtin/node" has an invalid name'),
        ({"TemplatedPolicies": [template("other", "n")]}, "no such ACL templated policy"),
    ],
)
def test_an_invalid_identity_is_rejected(fields: dict[str, object], error: str) -> None:
    with pytest.raises(HttpError, match=error):
        grants(**fields)


@pytest.mark.parametrize(
    ("first", "second", "merged"), [(["b"], ["a"], ["a", "b"]), (["a"], [], []), ([], ["a"], []), ([], [], [])]
)
def test_identities_of_one_service_apply_wherever_either_does(
    first: list[str], second: list[str], merged: list[str]
) -> None:
    found = grants(ServiceIdentities=[service("web", *first), service("web", *second)], Local=not (first or second))
    assert found["ServiceIdentities"] == [service("web", *merged)]


def test_a_templated_policy_without_variables_is_stored_without_them() -> None:
    policies = [{"TemplateName": "builtin/dns"}]
    assert grants(TemplatedPolicies=policies)["TemplatedPolicies"] == policies


def test_a_templated_policy_may_grant_a_resource_without_names() -> None:
    holder = grants(TemplatedPolicies=[{"TemplateName": "builtin/nomad-server"}])
    assert Rule("acl", "", False, "write") in identity_rules(holder, "dc1")


def test_an_identity_may_write_only_its_own_name_and_only_in_its_datacenters() -> None:
    holder = grants(
        ServiceIdentities=[service("a"), service("b", "dc2")],
        NodeIdentities=[{"NodeName": "a", "Datacenter": "dc1"}, {"NodeName": "b", "Datacenter": "dc2"}],
        TemplatedPolicies=[template("service", "c"), template("service", "d", "dc2"), template("node", "c")],
    )
    rules = Rules(list(identity_rules(holder, "dc1")), False)
    for kind in ("service", "node"):
        assert [name for name in ("a", "ab", "b", "c", "d") if rules.allows(kind, name, True)] == ["a", "c"]
        assert rules.allows_prefix(kind, "", False)
    assert sorted(identity_services(holder)) == ["a", "b", "c", "d"]


@pytest.mark.parametrize(
    ("fields", "expires"),
    [
        ({}, None),
        ({"ExpirationTime": ZERO_TIME}, None),
        ({"ExpirationTTL": "1m"}, "2027-01-15T08:01:00Z"),
        ({"ExpirationTime": "2027-01-16T09:00:00+01:00"}, "2027-01-16T08:00:00Z"),
    ],
)
def test_a_token_expires_after_its_ttl_or_at_its_time(fields: dict[str, object], expires: str | None) -> None:
    assert parse_expiration(Fields(fields, "invalid"), NOW_MS).get("ExpirationTime") == expires


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"ExpirationTTL": "-1m"}, "TTL '-1m0s' should be > 0"),
        ({"ExpirationTTL": "59s"}, "cannot be less than 1m0s in the future (was 59s)"),
        ({"ExpirationTTL": "25h"}, "cannot be more than 24h0m0s in the future"),
        ({"ExpirationTTL": "1h", "ExpirationTime": format_time(NOW_MS)}, "cannot both be set"),
        ({"ExpirationTime": format_time(NOW_MS - 1)}, "cannot be before CreateTime"),
        ({"ExpirationTime": "tomorrow"}, "time.Time"),
    ],
)
def test_an_invalid_expiration_is_rejected(fields: dict[str, object], error: str) -> None:
    with pytest.raises(HttpError, match=re.escape(error)):
        parse_expiration(Fields(fields, "invalid"), NOW_MS)
