"""The sources of the permissions of a token or role: policies, roles, identities and templated policies.

Source: Consul's documentation ("Service identities", "Node identities", "Templated policies") and the behavior of
Consul 1.8.7.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from quorate.servers.consul.acl.rules import NAMED_RESOURCES, Rule
from quorate.servers.consul.catalog.json import JsonObject
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.consul.protocol.go_json import Fields

GRANTS: Final = ("Policies", "Roles", "ServiceIdentities", "NodeIdentities", "TemplatedPolicies")
_TEMPLATES: Final = {
    "builtin/service": "service:{}:write service:{}-sidecar-proxy:write service::read node::read",
    "builtin/node": "node:{}:write service::read",
    "builtin/api-gateway": "service:{}:write service::read node::read",
    "builtin/dns": "node::read service::read query::read",
    "builtin/nomad-server": "acl::write agent::read node::read service::write",
    "builtin/nomad-client": "agent::read node::read service::write key::read",
}
"""The rules of each templated policy, as type:name:policy. An empty name matches all, and {} is the variable."""
_NAME: Final = re.compile("[a-z0-9]([a-z0-9_-]{0,254}[a-z0-9])?")
_INVALID_NAME: Final = "has an invalid name. Only alphanumeric characters, '-' and '_' are allowed"


def parse_grants(fields: Fields, holder: str) -> JsonObject:
    """Return the ``GRANTS`` of a request. ``holder`` is "token" or "role". Raises HttpError.

    Policies and roles are (ID, name) pairs for ``resolve_links``, and either part may be empty.
    """
    services: dict[str, set[str]] = {}
    for identity in fields.objects("ServiceIdentities"):
        name, datacenters = identity.text("ServiceName"), set(identity.texts("Datacenters"))
        if not name:
            raise HttpError(500, f"Service identity is missing the service name field on this {holder}")
        if datacenters and fields.flag("Local"):
            raise HttpError(500, f'Service identity "{name}" cannot specify a list of datacenters on a local token')
        if not _NAME.fullmatch(name):
            raise HttpError(500, f'Service identity "{name}" {_INVALID_NAME}')
        # An empty set stands for all datacenters.
        before = services.get(name, datacenters)
        services[name] = before | datacenters if before and datacenters else set()
    nodes = [(identity.text("NodeName"), identity.text("Datacenter")) for identity in fields.objects("NodeIdentities")]
    for name, datacenter in nodes:
        if not name or not datacenter:
            missing = "datacenter" if name else "node name"
            raise HttpError(500, f"Node identity is missing the {missing} field on this {holder}")
        if not _NAME.fullmatch(name):
            raise HttpError(500, f"Node identity {_INVALID_NAME}")
    return {
        **{kind: [(link.text("ID"), link.text("Name")) for link in fields.objects(kind)] for kind in GRANTS[:2]},
        "ServiceIdentities": [
            {"ServiceName": name, **({"Datacenters": sorted(services[name])} if services[name] else {})}
            for name in sorted(services)
        ],
        "NodeIdentities": [{"NodeName": name, "Datacenter": datacenter} for name, datacenter in sorted(set(nodes))],
        "TemplatedPolicies": [_parse_templated_policy(one) for one in fields.objects("TemplatedPolicies")],
    }


def _parse_templated_policy(fields: Fields) -> JsonObject:
    template, variables = fields.text("TemplateName"), fields.object("TemplateVariables")
    name, datacenters = variables.text("Name") if variables else "", fields.texts("Datacenters")
    if template not in _TEMPLATES:
        raise HttpError(500, f'no such ACL templated policy with Name "{template}"')
    if "{}" in _TEMPLATES[template] and not _NAME.fullmatch(name):
        raise HttpError(500, f'Templated policy "{template}" {_INVALID_NAME}')
    shown = {"TemplateName": template, "TemplateVariables": name and {"Name": name}, "Datacenters": datacenters}
    return {field: value for field, value in shown.items() if value}


def resolve_links(grants: JsonObject, find: Callable[[str, str, str], JsonObject | None]) -> JsonObject:
    """Return parsed grants in their stored form, which lists each policy and role once, by ID. Raises HttpError.

    ``find`` receives "policy" or "role", and a link's ID and name.
    """
    stored = dict(grants)
    for kind, what in (("Policies", "policy"), ("Roles", "role")):
        ids = []
        for id_, name in grants[kind]:
            found = find(what, id_, name)
            if found is None:
                raise HttpError(500, f'No such ACL {what} with {"ID" if id_ else "name"} "{id_ or name}"')
            ids.append(found["ID"])
        stored[kind] = list(dict.fromkeys(ids))
    return stored


def grants_json(holder: JsonObject, policies: Mapping[str, JsonObject], roles: Mapping[str, JsonObject]) -> JsonObject:
    """Return the grants of a stored token or role as responses show them, without links to deleted objects."""
    shown: dict[str, Any] = {kind: holder.get(kind, []) for kind in GRANTS}
    for kind, known in (("Policies", policies), ("Roles", roles)):
        shown[kind] = [{"ID": id_, "Name": known[id_]["Name"]} for id_ in shown[kind] if id_ in known]
    return {kind: found for kind, found in shown.items() if found}


def identity_services(holder: JsonObject) -> list[str]:
    """Return the services in a token's or role's service identities and ``builtin/service`` templated policies."""
    templated = [one for one in holder.get("TemplatedPolicies", ()) if one["TemplateName"] == "builtin/service"]
    names = [one["TemplateVariables"]["Name"] for one in templated]
    return names + [one["ServiceName"] for one in holder.get("ServiceIdentities", ())]


def identity_rules(holder: JsonObject, datacenter: str) -> Iterator[Rule]:
    """Yield the rules that the identities and templated policies of a stored token or role have in this datacenter."""
    for service in holder.get("ServiceIdentities", ()):
        if datacenter in service.get("Datacenters", [datacenter]):
            yield from _template_rules("builtin/service", service["ServiceName"])
    for node in holder.get("NodeIdentities", ()):
        if node["Datacenter"] == datacenter:
            yield from _template_rules("builtin/node", node["NodeName"])
    for policy in holder.get("TemplatedPolicies", ()):
        if datacenter in policy.get("Datacenters", [datacenter]):
            yield from _template_rules(policy["TemplateName"], policy.get("TemplateVariables", {}).get("Name", ""))


def _template_rules(template: str, variable: str) -> Iterator[Rule]:
    for rule in _TEMPLATES[template].split():
        kind, name, policy = rule.split(":")
        yield Rule(kind, name.format(variable), not name and kind in NAMED_RESOURCES, policy)
