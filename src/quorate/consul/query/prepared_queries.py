"""``/v1/query``: prepared queries. They are all in one record on the ensemble, which keeps their names unique."""

import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final
from uuid import UUID

from quorate.common.go_duration import parse_duration
from quorate.consul.acl.resolver import ACLS_DISABLED, HIDDEN, AclResolver, Authorizer, denied
from quorate.consul.catalog import acl_filter, topics
from quorate.consul.catalog.backend import INTERNAL_PREFIX, CatalogBackend, encode_json
from quorate.consul.catalog.blocking_queries import read_list, read_record
from quorate.consul.catalog.json import JsonObject, checks_of, health_json, service_meta
from quorate.consul.catalog.mesh import require_no_mesh
from quorate.consul.catalog.near import nearest_first
from quorate.consul.catalog.query_params import has_meta
from quorate.consul.errors import DECODE_FAILED, HttpError
from quorate.consul.http.go_json import Fields, decode
from quorate.consul.http.parameters import has
from quorate.consul.http.responses import json_response
from quorate.consul.http.unsupported import check_scope_fields, warn_ignored
from quorate.consul.query.templates import KIND, TemplateError, render
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.catalog.records import CRITICAL, PASSING, Instance, Node
from quorate.registry.catalog.writer import RECORD_MAX
from quorate.registry.registry import Done, EditRejectedError

QUERIES: Final = f"{INTERNAL_PREFIX}queries"
_EXECUTE, _EXPLAIN = "/execute", "/explain"
_NOT_FOUND: Final = (404, "Query not found")
_CANNOT_MODIFY: Final = "Cannot modify non-existent prepared query: '{}'"
_NO_ID: Final = "failed prepared query lookup: index error: UUID must be 36 characters"
_NO_SESSIONS: Final = "this node has no store for sessions, expected a query with a Name and without a Session"
_ID_SIZE: Final = 36
_NAME_MAX: Final = 1 << 10
_TEMPLATE_MAX: Final = 16 << 10
"""The size limit of a template, in bytes. Every few bytes of a template can expand to a whole name."""
_UNNAMED_MAX: Final = RECORD_MAX // 2
"""The total size of unnamed queries, in bytes. They need no permission, so they must leave room for the others."""
SessionCallback = Callable[[str], None]
"""Receives an error text, or an empty string if the session exists."""
_FIELDS: Final = ("id", "name", "session", "token", "template", "service", "dns", "createindex", "modifyindex")
_SERVICE_FIELDS: Final = (
    "service", "failover", "onlypassing", "ignorecheckids", "near", "tags", "nodemeta", "servicemeta", "connect",
    "namespace", "partition", "peer", "samenessgroup",
)  # fmt: skip
_FAILOVER_FIELDS: Final = ("nearestn", "datacenters", "targets")
_TEMPLATE_FIELDS: Final = ("type", "regexp", "removeemptytags")


class QueryEndpoints:
    """The prepared query endpoints. ``access`` resolves the tokens that are stored with queries."""

    def __init__(self, backend: CatalogBackend, access: AclResolver = ACLS_DISABLED) -> None:
        self._backend = backend
        self._access = access
        self.check_session: Callable[[str, SessionCallback], None] = lambda session, callback: callback(_NO_SESSIONS)
        """Verifies that a session exists. It is replaced if a store runs beside the registry."""

    def collection(self, request: Request, rest: str) -> Response | Pending:
        """Handle GET and POST of ``/v1/query``. Raises HttpError."""
        if request.method == "POST":
            return self._create(request)

        def reader() -> tuple[int, Callable[[], bytes]]:
            found = self._known()
            return self._backend.catalog.index_of_node(QUERIES), lambda: encode_json(
                [found[id_] for id_ in sorted(found)]
            )

        return read_list(self._backend, request, [topics.record(QUERIES)], reader, _readable)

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
            return read_record(self._backend, request, QUERIES, partial(self._show, request, rest))
        found = self._known().get(rest)
        if found is None:
            raise HttpError(500, _CANNOT_MODIFY.format(rest))
        _require(request.authorizer, found, write=True)
        if request.method == "DELETE":
            return self._change(rest, None, lambda: Response(200))
        query = _parse(request.body)
        _require(request.authorizer, query, write=True)
        _check(query)
        return self._change(rest, query, lambda: Response(200))

    def _show(self, request: Request, id_: str, index: int) -> Response:
        found = self._known().get(id_)
        if found is None:
            raise HttpError(*_NOT_FOUND)
        _require(request.authorizer, found)
        return self._respond(request, [_redacted(request.authorizer, found)], index)

    # ---- storage

    def _known(self) -> dict[str, JsonObject]:
        """Return the stored queries by ID."""
        record = self._backend.catalog.nodes().get(QUERIES)
        return {} if record is None else _queries_in(record)

    def _create(self, request: Request) -> Pending:
        query = _parse(request.body)
        if query["ID"]:
            raise HttpError(500, "ID must be empty when creating a new prepared query")
        _require(request.authorizer, query, write=True)
        _check(query)
        id_ = str(UUID(bytes=self._backend.env.secret(16), version=4))
        return self._change(id_, query, lambda: json_response({"ID": id_}), changed=False)

    def _change(
        self, id_: str, query: JsonObject | None, response: Callable[[], Response], *, changed: bool = True
    ) -> Pending:
        """Store ``query``, or delete it if None. With ``changed``, the query must already exist."""

        def edit(session_error: str, before: Node | None) -> Node:
            """Apply the change. ``session_error`` is the result of the session lookup."""
            record = before or Node(QUERIES)
            if changed and id_ not in _queries_in(record):
                raise EditRejectedError(_CANNOT_MODIFY.format(id_))
            others = {known: found for known, found in _queries_in(record).items() if known != id_}
            if query is None:
                return record._replace(extra={"queries": others})
            if query["Name"] and any(found["Name"].lower() == query["Name"].lower() for found in others.values()):
                raise EditRejectedError(f"name '{query['Name']}' aliases an existing query name")
            if session_error:
                raise EditRejectedError(session_error)
            index = max((found["ModifyIndex"] for found in others.values()), default=record.modified) + 1
            old = _queries_in(record).get(id_, {"CreateIndex": index, "ModifyIndex": index})
            same = {**query, "ID": id_, "CreateIndex": old["CreateIndex"], "ModifyIndex": old["ModifyIndex"]}
            new = same if same == old else {**same, "ModifyIndex": max(index, old["ModifyIndex"])}
            queries = {**others, id_: new}
            size = (
                0
                if _has_name(new)
                else len(encode_json({at: one for at, one in queries.items() if not _has_name(one)}))
            )
            if size > _UNNAMED_MAX:
                raise EditRejectedError(
                    f"the queries without a Name would total {size} bytes, expected at most {_UNNAMED_MAX}"
                )
            return record._replace(extra={"queries": queries})

        def start(done: Done) -> None:
            def change(session_error: str) -> None:
                self._backend.registry.change_node(QUERIES, partial(edit, session_error), done)

            session = "" if query is None else query["Session"]
            if session:
                self.check_session(session, change)
            else:
                change("")

        return self._backend.write(start, response)

    # ---- sessions

    def bound(self) -> dict[str, str]:
        """Return the session ID of each query that is bound to a session, by query ID."""
        return {id_: query["Session"] for id_, query in self._known().items() if query["Session"]}

    def end(self, over: Mapping[str, str]) -> None:
        """Delete the queries in ``over`` that are still bound to the given sessions."""

        def edit(before: Node | None) -> Node:
            record = before or Node(QUERIES)
            left = {id_: query for id_, query in _queries_in(record).items() if over.get(id_) != query["Session"]}
            return record._replace(extra={"queries": left})

        self._backend.registry.change_node(QUERIES, edit, lambda error: None)

    # ---- execution

    def _resolved(self, name: str) -> tuple[JsonObject, JsonObject]:
        """Return the query for a name or ID, as stored and as rendered. Names ignore case. Raises HttpError."""
        if len(name) > _NAME_MAX:
            raise HttpError(*_NOT_FOUND)
        known, folded = self._known(), name.lower()
        matching = [
            one
            for one in known.values()
            if (folded.startswith(one["Name"].lower()) if _is_template(one) else one["Name"].lower() == folded)
        ]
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
        return self._respond(request, {"Query": _redacted(request.authorizer, query), **_meta(request)})

    def _execute(self, request: Request, name: str) -> Response:
        limit = _limit(request)
        _, query = self._resolved(name)
        service = query["Service"]
        authorizer = self._access.resolve(query["Token"]) if query["Token"] else request.authorizer
        proxies = request.argument("connect") == "true"
        if proxies or service["Connect"]:
            require_no_mesh(self._backend, request, service["Service"])
        found = [] if proxies else self._instances(service)
        nodes = [
            _without_empty_tags(health_json(one, self._backend.node_of(one), self._backend.datacenter)) for one in found
        ]
        if authorizer.restricted:
            nodes = acl_filter.instances(authorizer, nodes)
        self._backend.env.random.shuffle(nodes)
        if near := request.argument("near") or service["Near"]:
            nodes = nearest_first(self._backend, request, near, nodes)
        result = {"Service": service["Service"], "Nodes": nodes[:limit] if limit else nodes, "DNS": query["DNS"]}
        return self._respond(
            request, {**result, "Datacenter": self._backend.datacenter, "Failovers": 0, **_meta(request)}
        )

    def find(self, name: str, authorizer: Authorizer, agent: str) -> tuple[list[Instance], int | None]:
        """Execute a query for DNS. ``agent`` is the node that ``_agent`` stands for, or empty. Raises HttpError.

        Return its instances, shuffled but with those of its ``Near`` node first, and its TTL in seconds, if any.
        """
        _, query = self._resolved(name)
        if query["Token"]:
            authorizer = self._access.resolve(query["Token"])
        found = [
            one
            for one in self._instances(query["Service"])
            if authorizer.allows("service", one.service) and authorizer.allows("node", one.node)
        ]
        near, ttl = query["Service"]["Near"], query["DNS"]["TTL"]
        self._backend.env.random.shuffle(found)
        found.sort(key=lambda one: one.node.lower() != (agent if near == "_agent" else near).lower())
        return found, max(parse_duration(ttl), 0) // 10**9 if ttl else None

    def _instances(self, service: JsonObject) -> list[Instance]:
        backend = self._backend
        tags = [tag.lower() for tag in service["Tags"] or []]
        ignored = service["IgnoreCheckIDs"] or []
        found = []
        for instance in () if service["Connect"] else backend.instances(backend.service_name(service["Service"])):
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
                found.append(instance)
        return found

    def _respond(self, request: Request, value: object, index: int = 1) -> Response:
        response = json_response(value, index)
        mode = _meta(request)["ConsistencyLevel"]
        response.headers = (*response.headers, ("X-Consul-Effective-Consistency", str(mode)))
        return response


def _queries_in(record: Node) -> dict[str, JsonObject]:
    found = record.extra.get("queries")
    return found if isinstance(found, dict) else {}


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


def _meta(request: Request) -> JsonObject:
    mode = "stale" if has(request, "stale") else "consistent" if has(request, "consistent") else "leader"
    return {"Index": 0, "LastContact": 0, "KnownLeader": True, "ConsistencyLevel": mode}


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
