"""The ``/v1/acl`` endpoints that create, change and delete tokens, roles and policies.

They override the read-only endpoints of ``static_endpoints``. Only clients that may change tokens see their secrets.

Source: the behavior of Consul 1.8.7.
"""

import re
from base64 import b64encode
from collections.abc import Callable
from datetime import UTC, datetime
from hashlib import blake2b
from typing import Final
from uuid import UUID

from quorate.consul.acl.resolver import HIDDEN, acl_not_found, denied, token_of
from quorate.consul.acl.rules import parse
from quorate.consul.acl_api.grants import GRANTS, grants_json, parse_grants, resolve_links, with_name
from quorate.consul.acl_api.legacy_rules import parse_legacy, translate
from quorate.consul.acl_api.token_store import (
    ACL_RECORD,
    ANONYMOUS_ID,
    BOOTSTRAPPED,
    GLOBAL_MANAGEMENT_ID,
    Edit,
    ObjectsById,
    TokenStore,
    secret_of,
)
from quorate.consul.catalog.backend import CatalogBackend, encode_json
from quorate.consul.catalog.blocking_queries import read_record
from quorate.consul.catalog.json import JsonObject
from quorate.consul.errors import DECODE_FAILED, HttpError
from quorate.consul.http.go_json import Fields, decode
from quorate.consul.http.responses import headers, json_response
from quorate.consul.http.router import Endpoint
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.registry import Done, EditRejectedError

_NAME: Final = re.compile("[A-Za-z0-9_-]{1,128}")
_NO_ID: Final = "index error: UUID must be 36 characters"
_STATIC: Final = ": it is defined in the [acl] table of the nodes' configuration files"
_ECHOED_FIELDS: Final = ("hash", "createindex", "modifyindex")
"""The read-only fields that clients send back unchanged."""
_POLICY: Final = ("id", "name", "description", "rules", "datacenters", *_ECHOED_FIELDS)
_ROLE: Final = ("id", "name", "description", "policies", "serviceidentities", "nodeidentities", *_ECHOED_FIELDS)
_UNSUPPORTED_FIELDS: Final = (
    "TemplatedPolicies",
    "AuthMethod",
    "ExpirationTTL",
    "ExpirationTime",
)
_TOKEN: Final = (
    "accessorid",
    "secretid",
    "description",
    *map(str.lower, GRANTS),
    "local",
    "createtime",
    *map(str.lower, _UNSUPPORTED_FIELDS),
    *_ECHOED_FIELDS,
)


def endpoints(backend: CatalogBackend, tokens: TokenStore) -> dict[str, Endpoint]:
    """Return the endpoints by path."""
    policy, token = _PolicyEndpoints(backend, tokens), _TokenEndpoints(backend, tokens)
    role, legacy = _RoleEndpoints(backend, tokens), _LegacyEndpoints(backend, tokens)
    return {
        "/v1/acl/bootstrap": Endpoint("PUT", token.bootstrap, public=True),
        "/v1/acl/policies": Endpoint("GET", policy.list_all),
        "/v1/acl/policy": Endpoint("PUT", policy.create),
        "/v1/acl/policy/": Endpoint("GET,PUT,DELETE", policy.by_id),
        "/v1/acl/policy/name/": Endpoint("GET", policy.by_name),
        "/v1/acl/create": Endpoint("PUT", legacy.set),
        "/v1/acl/update": Endpoint("PUT", legacy.set),
        "/v1/acl/clone/": Endpoint("PUT", legacy.clone),
        "/v1/acl/destroy/": Endpoint("PUT", legacy.destroy),
        "/v1/acl/info/": Endpoint("GET", legacy.info),
        "/v1/acl/list": Endpoint("GET", legacy.list_all),
        "/v1/acl/rules/translate": Endpoint("POST", legacy.translate_body),
        "/v1/acl/rules/translate/": Endpoint("GET", legacy.translate_token),
        "/v1/acl/roles": Endpoint("GET", role.list_all),
        "/v1/acl/role": Endpoint("PUT", role.create),
        "/v1/acl/role/": Endpoint("GET,PUT,DELETE", role.by_id),
        "/v1/acl/role/name/": Endpoint("GET", role.by_name),
        "/v1/acl/tokens": Endpoint("GET", token.list_all),
        "/v1/acl/token": Endpoint("PUT", token.create),
        "/v1/acl/token/": Endpoint("GET,PUT,DELETE", token.by_id),
        "/v1/acl/token/self": Endpoint("GET", token.read_self),
    }


class _Endpoints:
    def __init__(self, backend: CatalogBackend, tokens: TokenStore) -> None:
        self._backend = backend
        self._tokens = tokens

    def _read(self, request: Request, find: Callable[[], object], *, own: bool = False) -> Pending:
        """Serve a blocking query for the result of ``find``, which may raise HttpError. None gives status 404.

        The client needs permission to read ACLs unless it reads its ``own`` token, also when its wait ends.
        """

        def respond(index: int) -> Response:
            if not own:
                request.authorizer.require("acl")
            found = find()
            return Response(404, headers=headers(index)) if found is None else json_response(found, index)

        return read_record(self._backend, request, ACL_RECORD, respond)

    def _write(self, edit: Edit, shown: Callable[[], object], bootstrap: bool = False) -> Pending:
        def start(done: Done) -> None:
            self._tokens.change(edit, done, bootstrap)

        return self._backend.write(start, lambda: json_response(shown()))

    def _now(self) -> str:
        return datetime.fromtimestamp(self._backend.env.wall_ms() / 1000, UTC).isoformat().replace("+00:00", "Z")

    def _new_id(self) -> str:
        return str(UUID(bytes=self._backend.env.secret(16), version=4))


class _PolicyEndpoints(_Endpoints):
    """The policy endpoints. Each may raise HttpError."""

    def list_all(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/policies``."""
        request.authorizer.require("acl")
        return self._read(request, lambda: [_policy_summary(one) for _, one in sorted(self._tokens.policies.items())])

    def by_name(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/policy/name/<name>``."""
        request.authorizer.require("acl")
        return self._read(request, lambda: _policy_json(with_name(self._tokens.policies, rest)))

    def create(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/acl/policy``."""
        request.authorizer.require("acl", write=True)
        id_, policy = _parse_policy(request.body)
        if id_:
            raise HttpError(400, "Bad request: Cannot specify the ID when creating a new policy")
        id_ = self._new_id()

        def edit(policies: ObjectsById, roles: ObjectsById, tokens: ObjectsById, index: int) -> None:
            if with_name({**self._tokens.static_policies, **policies}, policy["Name"]) is not None:
                raise EditRejectedError(f'Invalid Policy: A Policy with Name "{policy["Name"]}" already exists')
            policies[id_] = {"ID": id_, **policy, "CreateIndex": index, "ModifyIndex": index}

        return self._write(edit, lambda: _policy_json(self._tokens.policies.get(id_)))

    def by_id(self, request: Request, rest: str) -> Pending:
        """Handle GET, PUT and DELETE of ``/v1/acl/policy/<id>``."""
        request.authorizer.require("acl", write=request.method != "GET")
        if not rest:
            raise HttpError(400, "Bad request: Missing policy ID")
        if not _is_id(rest):
            raise HttpError(500, f"failed acl policy lookup: {_NO_ID}")
        if request.method == "GET":
            return self._read(request, lambda: _policy_json(self._tokens.policies.get(rest)))
        return self._delete(rest) if request.method == "DELETE" else self._update(rest, request.body)

    def _update(self, id_: str, body: bytes) -> Pending:
        body_id, policy = _parse_policy(body)
        if body_id not in ("", id_):
            raise HttpError(400, "Bad request: Policy ID in URL and payload do not match")
        if id_ in self._tokens.static_policies:
            raise (
                denied(_STATIC)
                if id_ != GLOBAL_MANAGEMENT_ID
                else HttpError(500, "Changing the Rules for the builtin global-management policy is not permitted")
            )

        def edit(policies: ObjectsById, roles: ObjectsById, tokens: ObjectsById, index: int) -> None:
            if id_ not in policies:
                raise EditRejectedError(f"cannot find policy {id_}")
            other = with_name({**self._tokens.static_policies, **policies}, policy["Name"])
            if other is not None and other["ID"] != id_:
                raise EditRejectedError(f'Invalid Policy: A policy with name "{policy["Name"]}" already exists')
            policies[id_] = {**policies[id_], **policy, "ModifyIndex": index}

        return self._write(edit, lambda: _policy_json(self._tokens.policies.get(id_)))

    def _delete(self, id_: str) -> Pending:
        if id_ in self._tokens.static_policies:
            raise (
                denied(_STATIC)
                if id_ != GLOBAL_MANAGEMENT_ID
                else HttpError(500, "Delete operation not permitted on the builtin global-management policy")
            )

        def edit(policies: ObjectsById, roles: ObjectsById, tokens: ObjectsById, index: int) -> None:
            policies.pop(id_, None)
            for accessor, token in tokens.items():
                tokens[accessor] = {**token, "Policies": [policy for policy in token["Policies"] if policy != id_]}

        return self._write(edit, lambda: True)


class _RoleEndpoints(_Endpoints):
    """The role endpoints. Each may raise HttpError."""

    def list_all(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/roles``."""
        request.authorizer.require("acl")
        policy = request.argument("policy")

        def find() -> list[JsonObject | None]:
            roles = sorted(self._tokens.roles.items())
            return [self._role_json(one) for _, one in roles if not policy or policy in one["Policies"]]

        return self._read(request, find)

    def by_name(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/role/name/<name>``."""
        request.authorizer.require("acl")
        if not rest:
            raise HttpError(400, "Bad request: Missing role Name")
        return self._read(request, lambda: self._role_json(with_name(self._tokens.roles, rest)))

    def create(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/acl/role``."""
        request.authorizer.require("acl", write=True)
        return self._set("", request.body)

    def by_id(self, request: Request, rest: str) -> Pending:
        """Handle GET, PUT and DELETE of ``/v1/acl/role/<id>``."""
        request.authorizer.require("acl", write=request.method != "GET")
        if not rest:
            raise HttpError(400, "Bad request: Missing role ID")
        if not _is_id(rest):
            raise HttpError(500, f"failed acl role lookup: {_NO_ID}")
        if request.method == "GET":
            return self._read(request, lambda: self._role_json(self._tokens.roles.get(rest)))
        if request.method == "PUT":
            return self._set(rest, request.body)

        def edit(policies: ObjectsById, roles: ObjectsById, tokens: ObjectsById, index: int) -> None:
            roles.pop(rest, None)

        return self._write(edit, lambda: True)

    def _set(self, known: str, body: bytes) -> Pending:
        """Update the role with the ID ``known``, or create one if that is empty."""
        error_prefix = "Bad request: Role decoding failed"
        fields = Fields(decode(body, error_prefix, dict), error_prefix)
        fields.only(_ROLE)
        id_, name, description = known or self._new_id(), fields.text("Name"), fields.text("Description")
        if fields.text("ID") not in ("", known):
            raise HttpError(400, "Bad request: Role ID in URL and payload do not match")
        if not name:
            raise HttpError(500, "Invalid Role: no Name is set")
        if not _NAME.fullmatch(name):
            raise HttpError(500, "Invalid Role: invalid Name. Only alphanumeric characters, '-' and '_' are allowed")
        grants = parse_grants(fields, "role")

        def edit(policies: ObjectsById, roles: ObjectsById, tokens: ObjectsById, index: int) -> None:
            if known and known not in roles:
                raise EditRejectedError(f"cannot find role {known}")
            other = with_name(roles, name)
            if other is not None and other["ID"] != id_:
                what = "role with name" if known else "Role with Name"
                raise EditRejectedError(f'Invalid Role: A {what} "{name}" already exists')
            linked = resolve_links(grants, {**self._tokens.static_policies, **policies}, roles)
            indexes = {"CreateIndex": roles.get(id_, {}).get("CreateIndex", index), "ModifyIndex": index}
            roles[id_] = {"ID": id_, "Name": name, "Description": description, **linked, **indexes}

        return self._write(edit, lambda: self._role_json(self._tokens.roles.get(id_)))

    def _role_json(self, role: JsonObject | None) -> JsonObject | None:
        if role is None:
            return None
        shown = {name: value for name, value in role.items() if name not in GRANTS}
        shown |= grants_json(role, self._tokens.policies, {})
        return {**shown, "Hash": _hash(shown)}


class _TokenEndpoints(_Endpoints):
    """The token endpoints. Each may raise HttpError."""

    def list_all(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/tokens``."""
        request.authorizer.require("acl")
        policy, role, method = (request.argument(name) for name in ("policy", "role", "authmethod"))

        def find() -> list[JsonObject]:
            found = [
                self._token_json(id_)
                for id_, one in sorted(self._tokens.tokens.items())
                if (not policy or policy in one["Policies"])
                and (not role or role in one.get("Roles", ()))
                and not method
            ]
            return [{name: value for name, value in one.items() if name != "SecretID"} for one in found]

        return self._read(request, find)

    def read_self(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/token/self``."""
        return self._read(
            request, lambda: self._token_json(self._own_accessor_id(request), token_of(request)), own=True
        )

    def create(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/acl/token``."""
        request.authorizer.require("acl", write=True)
        fields = _parse_token(request.body)
        return self._create(fields, parse_grants(fields, "token"), fields.flag("Local"), fields.text("Description"))

    def bootstrap(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/acl/bootstrap``: create the first management token, unless the configuration has one."""
        if self._tokens.static_tokens:
            raise HttpError(403, BOOTSTRAPPED.format(1))
        fields = Fields({}, "")
        if request.body:
            error_prefix = "Bad request: Request decoding failed"
            secret = Fields(decode(request.body, error_prefix, dict), error_prefix).text("BootstrapSecret")
            fields = Fields({"SecretID": secret}, error_prefix)
        grants = {"Policies": [(GLOBAL_MANAGEMENT_ID, "")], "Roles": []}
        created = self._create(fields, grants, False, "Bootstrap Token (Global Management)", bootstrap=True)
        pending = Pending(created.cancel)
        refused = BOOTSTRAPPED.partition("{")[0].encode()
        created.attach(lambda one: pending.respond(Response(403, one.body) if one.body.startswith(refused) else one))
        return pending

    def _create(
        self, fields: Fields, grants: JsonObject, local: bool, description: str, bootstrap: bool = False
    ) -> Pending:
        id_, secret = fields.text("AccessorID") or self._new_id(), fields.text("SecretID") or self._new_id()
        if not _is_id(id_):
            raise HttpError(500, f"Failed acl token lookup by accessor: failed acl token lookup: {_NO_ID}")
        if not _is_id(secret):
            raise HttpError(500, "Invalid Token: SecretID is not a valid UUID")
        if self._tokens.is_static(secret):
            raise HttpError(500, "Invalid Token: SecretID is already in use")
        now = self._now()

        def edit(policies: ObjectsById, roles: ObjectsById, tokens: ObjectsById, index: int) -> None:
            if id_ in {**self._tokens.static_tokens, **tokens}:
                raise EditRejectedError("Invalid Token: AccessorID is already in use")
            if any(secret_of(token) == secret for token in tokens.values()):
                raise EditRejectedError("Invalid Token: SecretID is already in use")
            tokens[id_] = {
                "AccessorID": id_,
                "Description": description,
                **resolve_links(grants, {**self._tokens.static_policies, **policies}, roles),
                "Local": local,
                "CreateTime": now,
                "CreateIndex": index,
                "ModifyIndex": index,
                "SecretID": secret,
            }

        return self._write(edit, lambda: self._token_json(id_, secret), bootstrap)

    def by_id(self, request: Request, rest: str) -> Pending:
        """Handle GET, PUT and DELETE of ``/v1/acl/token/<id>``, and ``PUT /v1/acl/token/<id>/clone``."""
        id_, _, clone = rest.partition("/")
        request.authorizer.require("acl", write=request.method != "GET")
        if not id_:
            raise HttpError(400, "Bad request: Missing token ID")
        if request.method == "DELETE":
            return self._delete(id_, request)
        if not _is_id(id_):
            lookup = f"failed acl token lookup: {_NO_ID}"
            raise HttpError(
                500, lookup if request.method == "GET" else f"Failed acl token lookup by accessor: {lookup}"
            )
        if request.method == "GET":
            return self._read(request, lambda: self._token_json(id_, self._secret_for(request, id_)))
        fields = _parse_token(request.body)
        if not clone:
            return self._update(id_, fields, request)
        found = self._tokens.tokens.get(id_)
        if clone != "clone" or found is None:
            raise acl_not_found()
        if found.get("Rules"):
            raise HttpError(500, "Cannot clone a legacy ACL with this endpoint")
        shown = grants_json(found, self._tokens.policies, self._tokens.roles)
        return self._create(
            fields,
            parse_grants(Fields(shown, ""), "token"),
            found["Local"],
            fields.text("Description") or found["Description"],
        )

    def _update(self, id_: str, fields: Fields, request: Request) -> Pending:
        if fields.text("AccessorID") not in ("", id_):
            raise HttpError(400, "Bad request: Token Accessor ID in URL and payload do not match")
        if id_ in self._tokens.static_tokens:
            raise denied(_STATIC)
        grants, secret = parse_grants(fields, "token"), fields.text("SecretID")

        def edit(policies: ObjectsById, roles: ObjectsById, tokens: ObjectsById, index: int) -> None:
            before = tokens.get(id_)
            if before is None:
                raise EditRejectedError(f'Cannot find token "{id_}"')
            if secret not in ("", HIDDEN, secret_of(before)):
                raise EditRejectedError("Changing a tokens SecretID is not permitted")
            if fields.flag("Local") != before["Local"]:
                raise EditRejectedError(f"cannot toggle local mode of {id_}")
            linked = resolve_links(grants, {**self._tokens.static_policies, **policies}, roles)
            changed = {"Description": fields.text("Description"), **linked, "ModifyIndex": index}
            # As in Consul, an update turns a legacy token into a current one.
            tokens[id_] = {name: value for name, value in before.items() if name not in ("Type", "Rules")} | changed

        return self._write(edit, lambda: self._token_json(id_, secret or self._secret_for(request, id_)))

    def _delete(self, id_: str, request: Request) -> Pending:
        if not _is_id(id_):
            raise HttpError(500, "Accessor ID is missing or an invalid UUID")
        if id_ == ANONYMOUS_ID:
            raise HttpError(500, "Delete operation not permitted on the anonymous token")
        if id_ == self._own_accessor_id(request):
            raise HttpError(500, "Deletion of the request's authorization token is not permitted")
        if id_ in self._tokens.static_tokens:
            raise denied(_STATIC)

        def edit(policies: ObjectsById, roles: ObjectsById, tokens: ObjectsById, index: int) -> None:
            tokens.pop(id_, None)

        return self._write(edit, lambda: True)

    def _own_accessor_id(self, request: Request) -> str:
        """Return the accessor ID of the client's token, or an empty string if it sent none."""
        authorizer = request.authorizer
        return (
            ""
            if not token_of(request)
            else authorizer.name
            if authorizer.name in self._tokens.tokens
            else authorizer.id
        )

    def _secret_for(self, request: Request, id_: str) -> str:
        """Return a token's secret if the client may change tokens, and otherwise HIDDEN."""
        token = self._tokens.tokens.get(id_)
        return secret_of(token) if token and request.authorizer.allows("acl", write=True) else HIDDEN

    def _token_json(self, id_: str, secret: str = HIDDEN) -> JsonObject:
        """Return a token's JSON. Raises HttpError if it does not exist."""
        token = self._tokens.tokens.get(id_)
        if token is None:
            raise acl_not_found()
        grants = grants_json(token, self._tokens.policies, self._tokens.roles)
        return {
            "AccessorID": id_,
            "SecretID": secret,
            "Description": token["Description"],
            **grants,
            **({"Rules": token["Rules"]} if token.get("Rules") else {}),
            "Local": token["Local"],
            "CreateTime": token["CreateTime"],
            "Hash": _hash([token["Description"], grants]),
            "CreateIndex": token["CreateIndex"],
            "ModifyIndex": token["ModifyIndex"],
        }


class _LegacyEndpoints(_Endpoints):
    """The token endpoints of Consul before 1.4, which identify a token by its secret. Each may raise HttpError."""

    def set(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/acl/create`` and ``PUT /v1/acl/update``. Both create a token that does not exist."""
        request.authorizer.require("acl", write=True)
        fields = Fields(decode(request.body, DECODE_FAILED, dict) if request.body else {}, DECODE_FAILED)
        fields.only(("id", "name", "type", "rules", *_ECHOED_FIELDS))
        if not fields.text("ID") and request.path.endswith("/update"):
            raise HttpError(400, "ACL ID must be set")
        kind = fields.text("Type") or "client"
        return self._set(fields.text("ID") or self._new_id(), fields.text("Name"), kind, fields.text("Rules"))

    def _set(self, secret: str, name: str, kind: str, rules: str) -> Pending:
        if kind not in ("client", "management"):
            raise HttpError(500, "Invalid ACL Type")
        if self._tokens.is_static(secret):
            raise denied(_STATIC)
        if secret == HIDDEN:
            raise HttpError(400, f"Bad request: ID is {HIDDEN}, expected the token's secret")
        try:
            parse_legacy(rules)
        except ValueError as error:
            raise HttpError(500, f"ACL rule compilation failed: {error}") from None
        new = {"AccessorID": self._new_id(), "Local": False, "CreateTime": self._now(), "SecretID": secret}

        def edit(policies: ObjectsById, roles: ObjectsById, tokens: ObjectsById, index: int) -> None:
            token = next((one for one in tokens.values() if secret_of(one) == secret), None)
            if token is not None and not _legacy_type(token):
                raise EditRejectedError("Cannot use legacy endpoint to modify a non-legacy token")
            token = token or {**new, "CreateIndex": index}
            linked = [GLOBAL_MANAGEMENT_ID] if kind == "management" else []
            changed = {"Description": name, "Type": kind, "Rules": rules, "Policies": linked, "ModifyIndex": index}
            tokens[token["AccessorID"]] = {**token, **changed}

        return self._write(edit, lambda: {"ID": secret})

    def clone(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/acl/clone/<secret>``."""
        request.authorizer.require("acl", write=True)
        found = self._entries(rest)
        if not found:
            raise acl_not_found()
        return self._set(self._new_id(), found[0]["Name"], found[0]["Type"], found[0]["Rules"])

    def destroy(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/acl/destroy/<secret>``."""
        request.authorizer.require("acl", write=True)
        if not rest:
            raise HttpError(400, "Missing ACL")
        if self._tokens.is_static(rest):
            raise denied(_STATIC)

        def edit(policies: ObjectsById, roles: ObjectsById, tokens: ObjectsById, index: int) -> None:
            id_ = next((id_ for id_, one in tokens.items() if one.get("SecretID") == rest), "")
            if id_ == ANONYMOUS_ID:
                raise EditRejectedError("Permission denied: Cannot delete anonymous token")
            tokens.pop(id_, None)

        return self._write(edit, lambda: True)

    def info(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/info/<secret>``. A client that knows the secret needs no permission."""
        if not rest:
            raise HttpError(400, "Missing ACL")
        return self._read(request, lambda: self._entries(rest), own=True)

    def list_all(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/list``. It shows secrets, so it needs permission to change tokens."""

        def find() -> list[JsonObject]:
            request.authorizer.require("acl", write=True)
            tokens = [one for _, one in sorted(self._tokens.tokens.items()) if _legacy_type(one)]
            return [_legacy_json(one, secret_of(one)) for one in tokens]

        request.authorizer.require("acl", write=True)
        return self._read(request, find)

    def translate_body(self, request: Request, rest: str) -> Response:
        """Handle ``POST /v1/acl/rules/translate``."""
        request.authorizer.require("acl")
        try:
            return Response(200, translate(request.body.decode()).encode())
        except ValueError as error:
            raise HttpError(400, f"Bad request: Failed to parse rules: {error}") from None

    def translate_token(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/acl/rules/translate/<accessor ID>``."""
        request.authorizer.require("acl")
        token = self._tokens.tokens.get(rest)
        if token is None:
            raise acl_not_found()
        if not token.get("Rules"):
            raise HttpError(500, "The specified token does not have any rules set")
        return Response(200, translate(token["Rules"]).encode())

    def _entries(self, secret: str) -> list[JsonObject]:
        """Return the legacy token with this secret, if there is one."""
        token = self._tokens.with_secret(secret)
        return [_legacy_json(token, secret)] if token is not None and _legacy_type(token) else []


def _legacy_type(token: JsonObject) -> str:
    """Return "client" or "management", or an empty string if the legacy API cannot express the token."""
    if "Type" in token:
        return str(token["Type"])
    grants = {kind: token[kind] for kind in GRANTS if token.get(kind)}
    return "management" if grants == {"Policies": [GLOBAL_MANAGEMENT_ID]} else "" if grants else "client"


def _legacy_json(token: JsonObject, secret: str) -> JsonObject:
    shown = {"ID": secret, "Name": token["Description"], "Type": _legacy_type(token), "Rules": token.get("Rules", "")}
    return {**shown, "CreateIndex": token["CreateIndex"], "ModifyIndex": token["ModifyIndex"]}


def _is_id(text: str) -> bool:
    try:
        return len(text) == 36 and str(UUID(text)) == text.lower()
    except ValueError:
        return False


def _hash(content: object) -> str:
    return b64encode(blake2b(encode_json(content), digest_size=32).digest()).decode()


def _policy_json(policy: JsonObject | None) -> JsonObject:
    """Return a policy's JSON. Raises HttpError for None."""
    if policy is None:
        raise acl_not_found()
    shown = {**_policy_summary(policy), "Rules": policy["Rules"]}
    return shown if shown["Datacenters"] else {name: value for name, value in shown.items() if name != "Datacenters"}


def _policy_summary(policy: JsonObject) -> JsonObject:
    return {**{name: value for name, value in policy.items() if name != "Rules"}, "Hash": _hash(policy["Rules"])}


def _parse_policy(body: bytes) -> tuple[str, JsonObject]:
    """Return the policy's ID (empty if not given) and its other fields. Raises HttpError."""
    error_prefix = "Bad request: Policy decoding failed"
    fields = Fields(decode(body, error_prefix, dict), error_prefix)
    fields.only(_POLICY)
    name, rules = fields.text("Name"), fields.text("Rules")
    if not name:
        raise HttpError(500, "Invalid Policy: no Name is set")
    if not _NAME.fullmatch(name):
        raise HttpError(500, "Invalid Policy: invalid Name. Only alphanumeric characters, '-' and '_' are allowed")
    try:
        parse(rules)
    except ValueError as error:
        raise HttpError(500, f"Failed to parse ACL rules: {error}") from None
    datacenters = fields.texts("Datacenters") or None
    return fields.text("ID"), {
        "Name": name,
        "Description": fields.text("Description"),
        "Rules": rules,
        "Datacenters": datacenters,
    }


def _parse_token(body: bytes) -> Fields:
    """Decode and validate a token. Raises HttpError."""
    error_prefix = "Bad request: Token decoding failed"
    fields = Fields(decode(body, error_prefix, dict), error_prefix)
    fields.only(_TOKEN)
    other = next((name for name in _UNSUPPORTED_FIELDS if fields.value(name) not in (None, "", "0s", 0, [])), None)
    if other is not None:
        raise HttpError(500, f"Invalid Token: {other} is not supported, expected policies, roles or identities")
    return fields
