"""``/v1/query``: prepared queries. A query that is bound to a session is deleted when the session ends."""

import re
from collections.abc import Iterator
from functools import partial
from typing import Any, Final
from uuid import UUID

from quorate.common.go_duration import parse_duration
from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.time_units import MILLISECOND
from quorate.servers.consul.acl.resolver import HIDDEN, AclResolver, Authorizer, denied
from quorate.servers.consul.catalog.backend import CatalogBackend, encode_json
from quorate.servers.consul.catalog.blocking_queries import consistency_header, read_tables
from quorate.servers.consul.catalog.json import JsonObject, checks_of, health_json, service_meta
from quorate.servers.consul.catalog.mesh import require_no_mesh
from quorate.servers.consul.catalog.near import origin_of
from quorate.servers.consul.catalog.query_params import has_meta
from quorate.servers.consul.endpoints.query.templates import KIND, TemplateError, render
from quorate.servers.consul.http.parameters import has
from quorate.servers.consul.http.responses import json_response, mark_filtered
from quorate.servers.consul.http.unsupported import check_scope_fields, warn_ignored
from quorate.servers.consul.kv.json import known_lease_of
from quorate.servers.consul.protocol.errors import DECODE_FAILED, HttpError
from quorate.servers.consul.protocol.go_json import Fields, decode
from quorate.servers.registry.registry import Transaction
from quorate.servers.registry.state.records import CRITICAL, PASSING, Instance
from quorate.servers.registry.state.rows import Table

QUERIES: Final = Table("queries", lambda query: query["Name"].lower() or ("TEMPLATE" if _is_template(query) else ""))
"""The prepared queries. Their names are unique, ignoring case, and at most one template may have no name."""
_UNNAMED: Final = Table("queries.unnamed")
"""Each write of a query without a name rewrites this table's one row, so two such writes conflict."""
_UNNAMED_MAX: Final = 256 << 10
"""The limit on the total size of unnamed queries, in bytes. They need no permission, so they could fill the memory."""
_EXECUTE, _EXPLAIN = "/execute", "/explain"
_NOT_FOUND: Final = (404, "Query not found")
_CANNOT_MODIFY: Final = "Cannot modify non-existent prepared query: '{}'"
_NO_ID: Final = "failed prepared query lookup: index error: UUID must be 36 characters"
_TEMPLATE_EXISTS: Final = "a query template with an empty name already exists"
_REDACTED: Final = f"Bad Token '{HIDDEN}', it looks like a query definition with a redacted token was submitted"
_ID_SIZE: Final = 36
_NAME_MAX: Final = 1 << 10
_TEMPLATE_MAX: Final = 16 << 10
"""The size limit of a template, in bytes. Every few bytes of a template can expand to a whole name."""
_FIELDS: Final = ("id", "name", "session", "token", "template", "service", "dns", "createindex", "modifyindex")
_SERVICE_FIELDS: Final = (
    "service", "failover", "onlypassing", "ignorecheckids", "near", "tags", "nodemeta", "servicemeta", "connect",
    "namespace", "partition", "peer", "samenessgroup",
)  # fmt: skip
_FAILOVER_FIELDS: Final = ("nearestn", "datacenters", "targets")
_TEMPLATE_FIELDS: Final = ("type", "regexp", "removeemptytags")


class QueryEndpoints:
    """The prepared query endpoints. ``access`` resolves the tokens that are stored with queries."""

    def __init__(self, backend: CatalogBackend, access: AclResolver) -> None:
        self._backend = backend
        self._access = access
        self._known = backend.catalog.documents(QUERIES)

    def collection(self, request: Request, rest: str) -> Response | Pending:
        """Handle GET and POST of ``/v1/query``. Raises HttpError."""
        if request.method == "POST":
            return self._create(request)

        backend, extra = self._backend, consistency_header(request)

        def respond(index: int) -> Response:
            found = [query for _, query in sorted(self._known.items())]
            shown = _readable(request.authorizer, found) if request.authorizer.restricted else found
            return mark_filtered(request, backend.response(index, encode_json(shown), extra), shown != found)

        return read_tables(backend, request, [QUERIES], respond)

    def by_id(self, request: Request, rest: str) -> Response | Pending:
        """Handle ``/v1/query/<id>``, and ``/execute`` and ``/explain`` with an ID or a name. Raises HttpError."""
        for end, call in ((_EXECUTE, self._execute), (_EXPLAIN, self._explain)):
            if rest.endswith(end):
                if request.method != "GET":
                    raise HttpError(405, f"method {request.method} not allowed")
                return call(request, rest.removesuffix(end))
        changes = request.method != "GET"
        if len(rest) != _ID_SIZE:
            raise HttpError(500, f"Prepared Query lookup failed: {_NO_ID}" if changes else _NO_ID)
        if not changes:
            return read_tables(self._backend, request, [QUERIES], partial(self._show, request, rest))

        def plan(transaction: Transaction) -> None:
            found = transaction.get(QUERIES, rest)
            if found is None:
                raise HttpError(500, _CANNOT_MODIFY.format(rest))
            _require(request.authorizer, found, write=True)
            if request.method == "DELETE":
                transaction.delete(QUERIES, rest)
            else:
                self._store(transaction, request.authorizer, {**_parse(request.body), "ID": rest})

        return self._backend.transact(plan)

    def _show(self, request: Request, id_: str, index: int) -> Response:
        found = self._known.get(id_)
        if found is None:
            raise HttpError(*_NOT_FOUND)
        _require(request.authorizer, found)
        return self._respond(request, [_redacted(request.authorizer, found)], index)

    def _create(self, request: Request) -> Pending:
        query = _parse(request.body)
        if query["ID"]:
            raise HttpError(500, "ID must be empty when creating a new prepared query")
        id_ = str(UUID(bytes=self._backend.env.secret(16), version=4))
        return self._backend.transact(
            lambda transaction: self._store(transaction, request.authorizer, {**query, "ID": id_}),
            lambda: json_response({"ID": id_}),
        )

    def _store(self, transaction: Transaction, authorizer: Authorizer, query: JsonObject) -> None:
        """Validate a query, and add or replace it. Raises HttpError."""
        _put(transaction, authorizer, query)
        if not _has_name(query):
            others = [one for id_, one in self._known.items() if id_ != query["ID"] and not _has_name(one)]
            if (size := len(encode_json([*others, query]))) > _UNNAMED_MAX:
                raise HttpError(
                    500, f"the queries without a Name would total {size} bytes, expected at most {_UNNAMED_MAX}"
                )
            transaction.put(_UNNAMED, "writes", {})

    # ---- execution

    def _resolved(self, name: str) -> tuple[JsonObject, JsonObject]:
        """Return the query for a name or ID, as stored and as rendered. Names ignore case. Raises HttpError."""
        if len(name) > _NAME_MAX:
            raise HttpError(*_NOT_FOUND)
        known, folded = self._known, name.lower()
        matching = (
            one
            for one in known.values()
            if (folded.startswith(one["Name"].lower()) if _is_template(one) else one["Name"].lower() == folded)
        )
        found = known.get(name) or max(matching, key=lambda one: len(one["Name"]), default=None)
        if found is None:
            raise HttpError(*_NOT_FOUND)
        if not _is_template(found):
            return found, found
        try:
            return found, render(found, name)
        except TemplateError as error:
            raise HttpError(500, str(error)) from None

    def _explain(self, request: Request, name: str) -> Response:
        found, query = self._resolved(name)
        if request.authorizer.restricted and not _readable(request.authorizer, [found]):
            raise denied()
        return self._respond(request, {"Query": _redacted(request.authorizer, query), **self._meta(request)})

    def _execute(self, request: Request, name: str) -> Response:
        limit = _limit(request)
        _, query = self._resolved(name)
        service = query["Service"]
        authorizer = self._access.resolve(query["Token"]) if query["Token"] else request.authorizer
        proxies = request.argument("connect") == "true"
        if proxies or service["Connect"]:
            require_no_mesh(self._backend, request, service["Service"])
        backend = self._backend
        found, hidden = ([], False) if proxies else self._readable_instances(service, authorizer)
        backend.env.random.shuffle(found)
        if (origin := origin_of(request, service["Near"])) is not None:
            found.sort(key=lambda one: origin.is_far(one.node, backend.node_of(one).address))
        shown = found[:limit] if limit else found
        nodes = [_without_empty_tags(health_json(one, backend.node_of(one), backend.datacenter)) for one in shown]
        result = {"Service": service["Service"], "Nodes": nodes, "DNS": query["DNS"]}
        result |= {"Datacenter": self._backend.datacenter, "Failovers": 0, **self._meta(request)}
        return mark_filtered(request, self._respond(request, result), hidden)

    def find(self, name: str, authorizer: Authorizer, agent: str) -> tuple[list[Instance], int | None]:
        """Execute a query for DNS. ``agent`` is the node that ``_agent`` stands for, or empty. Raises HttpError.

        Return the instances, and the query's TTL in seconds or None. The instances are shuffled, except that those on
        the query's ``Near`` node come first.
        """
        _, query = self._resolved(name)
        if query["Token"]:
            authorizer = self._access.resolve(query["Token"])
        found, _ = self._readable_instances(query["Service"], authorizer)
        near, ttl = query["Service"]["Near"], query["DNS"]["TTL"]
        self._backend.env.random.shuffle(found)
        found.sort(key=lambda one: one.node.lower() != (agent if near == "_agent" else near).lower())
        return found, max(parse_duration(ttl), 0) // 10**9 if ttl else None

    def _readable_instances(self, service: JsonObject, authorizer: Authorizer) -> tuple[list[Instance], bool]:
        """Return the selected instances that the client may read, and whether ACLs have hidden any others."""
        selected = self._instances(service)
        names = [name for name in self._backend.spellings(service["Service"]) if authorizer.allows("service", name)]
        if not names:
            return [], any(selected)
        found = list(selected)
        readable = [one for one in found if one.service in names and authorizer.allows("node", one.node)]
        return readable, len(readable) < len(found)

    def _instances(self, service: JsonObject) -> Iterator[Instance]:
        backend = self._backend
        tags = [tag.lower() for tag in service["Tags"] or []]
        ignored = service["IgnoreCheckIDs"] or []
        for instance in () if service["Connect"] else backend.instances(service["Service"]):
            node, own = backend.node_of(instance), {tag.lower() for tag in instance.tags}
            if not has_meta(node, (service["NodeMeta"] or {}).items()):
                continue
            if any(service_meta(instance).get(key) != value for key, value in (service["ServiceMeta"] or {}).items()):
                continue
            if any((tag[1:] in own) if tag[:1] == "!" else (tag not in own) for tag in tags):
                continue
            checks = [*node.checks, *checks_of(instance)]
            statuses = {check.status for check in checks if check.id not in ignored}
            if CRITICAL not in statuses and not (service["OnlyPassing"] and statuses - {PASSING}):
                yield instance

    def _meta(self, request: Request) -> JsonObject:
        mode = "stale" if has(request, "stale") else "consistent" if has(request, "consistent") else "leader"
        leaderless_ms = self._backend.leaderless_ms
        last_contact = leaderless_ms * MILLISECOND
        return {"Index": 0, "LastContact": last_contact, "KnownLeader": not leaderless_ms, "ConsistencyLevel": mode}

    def _respond(self, request: Request, value: object, index: int = 1) -> Response:
        response = json_response(value, index, self._backend.leaderless_ms)
        mode = self._meta(request)["ConsistencyLevel"]
        response.headers = (*response.headers, ("X-Consul-Effective-Consistency", str(mode)))
        return response


def _put(transaction: Transaction, authorizer: Authorizer, query: JsonObject) -> None:
    """Check a query's permission, fields, name and session, and write it. Raises HttpError."""
    _require(authorizer, query, write=True)
    _check(query)
    name, unique = query["Name"], QUERIES.unique(query)
    other = transaction.find(QUERIES, unique) if unique else None
    if other is not None and other["ID"] != query["ID"]:
        raise HttpError(500, f"name '{name}' aliases an existing query name" if name else _TEMPLATE_EXISTS)
    if len(name) == _ID_SIZE and transaction.get(QUERIES, unique) is not None:
        raise HttpError(500, f"name '{name}' aliases an existing query ID")
    try:
        lease = known_lease_of(query["Session"]) if query["Session"] else 0
    except HttpError as error:
        raise HttpError(500, str(error).replace("failed session lookup", "invalid session")) from None
    if lease and not transaction.has_session(lease):
        raise HttpError(500, f'invalid session "{query["Session"]}"')
    transaction.put(QUERIES, query["ID"], query, lease)


def _is_template(query: JsonObject) -> bool:
    return bool(query["Template"]["Type"])


def _has_name(query: JsonObject) -> bool:
    """Return whether ACL rules apply to the query. Any other query is protected only by its secret ID."""
    return bool(query["Name"]) or _is_template(query)


def _require(authorizer: Authorizer, query: JsonObject, *, write: bool = False) -> None:
    """Raise HttpError if the ACLs deny access to the query."""
    if _has_name(query):
        authorizer.require("query", query["Name"], write=write)


def _redacted(authorizer: Authorizer, query: JsonObject) -> JsonObject:
    """Return the query with its token hidden, unless the client is unrestricted."""
    return {**query, "Token": HIDDEN} if authorizer.restricted and query["Token"] else query


def _readable(authorizer: Authorizer, found: list[Any]) -> list[Any]:
    return [_redacted(authorizer, one) for one in found if _has_name(one) and authorizer.allows("query", one["Name"])]


def _limit(request: Request) -> int:
    """Return ``?limit=``, or 0 for no limit. Raises HttpError."""
    text = request.argument("limit") or "0"
    if not re.fullmatch("[+-]?[0-9]{1,18}", text):
        raise HttpError(500, f'Bad limit: strconv.Atoi: parsing "{text}": invalid syntax')
    return max(int(text), 0)


def _without_empty_tags(entry: JsonObject) -> JsonObject:
    """Replace empty tag lists by null, as Consul does in query results."""
    service = {**entry["Service"], "Tags": entry["Service"]["Tags"] or None}
    checks = [{**check, "ServiceTags": check["ServiceTags"] or None} for check in entry["Checks"]]
    return {**entry, "Service": service, "Checks": checks}


# ---- definitions


def _parse(body: bytes) -> JsonObject:
    """Decode a query definition. Raises HttpError."""
    fields = Fields(decode(body, DECODE_FAILED, dict), DECODE_FAILED)
    fields.only(_FIELDS)
    nothing = Fields({}, DECODE_FAILED)
    template, service = fields.object("Template") or nothing, fields.object("Service") or nothing
    failover, dns = service.object("Failover") or nothing, fields.object("DNS") or nothing
    service.only(_SERVICE_FIELDS)
    failover.only(_FAILOVER_FIELDS)
    template.only(_TEMPLATE_FIELDS)
    dns.only(("ttl",))
    check_scope_fields(service)
    if failover.value("Targets"):
        raise HttpError(400, "Bad request: Failover.Targets is not supported, expected a query of this datacenter")
    for name in ("NearestN", "Datacenters"):
        if failover.value(name):
            warn_ignored(f"a prepared query's Failover.{name}", "Quorate has only one datacenter")
    return {
        "ID": fields.text("ID"),
        "Name": fields.text("Name"),
        "Session": fields.text("Session"),
        "Token": fields.text("Token"),
        "Template": {
            "Type": template.text("Type"),
            "Regexp": template.text("Regexp"),
            "RemoveEmptyTags": template.flag("RemoveEmptyTags"),
        },
        "Service": {
            "Service": service.text("Service"),
            "Failover": {"NearestN": failover.integer("NearestN"), "Datacenters": _texts(failover, "Datacenters")},
            "OnlyPassing": service.flag("OnlyPassing"),
            "IgnoreCheckIDs": _texts(service, "IgnoreCheckIDs"),
            "Near": service.text("Near"),
            "Tags": _texts(service, "Tags"),
            "NodeMeta": service.mapping("NodeMeta", str) or None,
            "ServiceMeta": service.mapping("ServiceMeta", str) or None,
            "Connect": service.flag("Connect"),
        },
        "DNS": {"TTL": dns.text("TTL")},
    }


def _texts(fields: Fields, name: str) -> list[str] | None:
    return fields.texts(name) if fields.value(name) is not None else None


def _check(query: JsonObject) -> None:
    """Validate a query definition. Raises HttpError."""
    error_prefix = "Invalid prepared query: "
    if not query["Name"] and not query["Template"]["Type"] and not query["Session"]:
        raise HttpError(500, f"{error_prefix}Must be bound to a session")
    if query["Token"] == HIDDEN:
        raise HttpError(500, f"{error_prefix}{_REDACTED}")
    if not query["Service"]["Service"]:
        raise HttpError(500, f"{error_prefix}Must provide a Service name to query")
    nearest = query["Service"]["Failover"]["NearestN"]
    if nearest < 0:
        raise HttpError(500, f"{error_prefix}Bad NearestN '{nearest}', must be >= 0")
    ttl = query["DNS"]["TTL"]
    try:
        time = parse_duration(ttl) if ttl else 0
    except ValueError as error:
        raise HttpError(500, f"{error_prefix}Bad DNS TTL '{ttl}': {error}") from None
    if time < 0:
        raise HttpError(500, f"{error_prefix}DNS TTL '{time}', must be >=0")
    kind = query["Template"]["Type"]
    if kind not in ("", KIND):
        raise HttpError(500, f"failed compiling template: Bad Template.Type '{kind}'")
    size = len(encode_json(query["Service"])) if kind else 0
    if size > _TEMPLATE_MAX:
        raise HttpError(500, f"failed compiling template: Service has {size} bytes, expected at most {_TEMPLATE_MAX}")
    if kind:
        length = len(query["Name"])
        if length > _NAME_MAX:
            raise HttpError(
                500, f"failed compiling template: Name has {length} characters, expected at most {_NAME_MAX}"
            )
        try:
            render(query, query["Name"])
        except TemplateError as error:
            raise HttpError(500, f"failed compiling template: {error}") from None
