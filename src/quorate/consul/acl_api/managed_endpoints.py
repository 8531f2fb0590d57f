"""``/v1/acl`` where tokens and policies are made over HTTP: in place of those of ``quorate.consul.acl_api.static_endpoints``, which show the nodes' files alone.

Source: the behaviour of Consul 1.8.7. A secret is told once, to the client that makes the token.
"""

import re
from base64 import b64encode
from collections.abc import Callable
from datetime import UTC, datetime
from hashlib import blake2b
from typing import Final
from uuid import UUID

from quorate.consul.acl.resolver import HIDDEN, Access, acl_not_found, denied, token_of
from quorate.consul.acl.rules import parse
from quorate.consul.acl_api.token_store import EVERYTHING, Edit, Shapes, Tokens, digest
from quorate.consul.catalog.backend import Backend, packed
from quorate.consul.catalog.json import Shape
from quorate.consul.errors import NO_LEADER, Refusal
from quorate.consul.http.go_json import Fields, decode
from quorate.consul.http.responses import answer, later
from quorate.consul.http.router import Endpoint
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.registry import Done, Refused

_NAME: Final = re.compile("[A-Za-z0-9_-]{1,128}")
_NO_ID: Final = "index error: UUID must be 36 characters"
_FILES: Final = ": this one is in the table [acl] of the nodes' files"
_SEEN: Final = ("hash", "createindex", "modifyindex")
"""What clients send back as they got it."""
_POLICY: Final = ("id", "name", "description", "rules", "datacenters", *_SEEN)
_OTHER_RIGHTS: Final = ("Roles", "ServiceIdentities", "NodeIdentities", "TemplatedPolicies", "AuthMethod", "ExpirationTTL", "ExpirationTime")  # fmt: skip
_TOKEN: Final = ("accessorid", "secretid", "description", "policies", "local", "createtime", *map(str.lower, _OTHER_RIGHTS), *_SEEN)  # fmt: skip


def endpoints(backend: Backend, access: Access) -> dict[str, Endpoint]:
    tokens = Tokens(backend, access)
    policy, token = _PolicyFamily(backend, tokens), _TokenFamily(backend, tokens)
    return {
        "/v1/acl/bootstrap": Endpoint("PUT", _bootstrap, public=True),
        "/v1/acl/policies": Endpoint("GET", policy.all),
        "/v1/acl/policy": Endpoint("PUT", policy.create),
        "/v1/acl/policy/": Endpoint("GET,PUT,DELETE", policy.one),
        "/v1/acl/policy/name/": Endpoint("GET", policy.named),
        "/v1/acl/tokens": Endpoint("GET", token.all),
        "/v1/acl/token": Endpoint("PUT", token.create),
        "/v1/acl/token/": Endpoint("GET,PUT,DELETE", token.one),
        "/v1/acl/token/self": Endpoint("GET", token.itself),
    }


def _bootstrap(request: Request, rest: str) -> Response:
    raise denied(": ACL bootstrap no longer allowed (reset index: 1)")


class _Family:
    def __init__(self, backend: Backend, tokens: Tokens) -> None:
        self._backend = backend
        self._tokens = tokens

    def _read(self, find: Callable[[], object]) -> Pending:
        """``find`` may raise Refusal."""

        def ask(told: Callable[[bool | Refusal], None]) -> None:
            self._backend.registry.freshen(lambda fresh: told(fresh or Refusal(500, NO_LEADER)))

        return later(ask, lambda _: answer(find(), 1))

    def _write(self, edit: Edit, shown: Callable[[], object]) -> Pending:
        def ask(done: Done) -> None:
            self._tokens.change(edit, done)

        return self._backend.write(ask, lambda: answer(shown()))

    def _new_id(self) -> str:
        return str(UUID(bytes=self._backend.env.secret(16), version=4))


class _PolicyFamily(_Family):
    """Its methods are endpoints. All may raise Refusal."""

    def all(self, request: Request, rest: str) -> Pending:
        request.rights.need("acl")
        return self._read(lambda: [_listed_policy(one) for _, one in sorted(self._tokens.policies.items())])

    def named(self, request: Request, rest: str) -> Pending:
        request.rights.need("acl")
        return self._read(lambda: _shown_policy(_with_name(self._tokens.policies, rest)))

    def create(self, request: Request, rest: str) -> Pending:
        request.rights.need("acl", write=True)
        id_, policy = _policy(request.body)
        if id_:
            raise Refusal(400, "Bad request: Cannot specify the ID when creating a new policy")
        id_ = self._new_id()

        def edit(policies: Shapes, tokens: Shapes, index: int) -> None:
            if _with_name({**self._tokens.fixed, **policies}, policy["Name"]) is not None:
                raise Refused(f'Invalid Policy: A Policy with Name "{policy["Name"]}" already exists')
            policies[id_] = {"ID": id_, **policy, "CreateIndex": index, "ModifyIndex": index}

        return self._write(edit, lambda: _shown_policy(self._tokens.policies.get(id_)))

    def one(self, request: Request, rest: str) -> Pending:
        request.rights.need("acl", write=request.method != "GET")
        if not rest:
            raise Refusal(400, "Bad request: Missing policy ID")
        if not _is_id(rest):
            raise Refusal(500, f"failed acl policy lookup: {_NO_ID}")
        if request.method == "GET":
            return self._read(lambda: _shown_policy(self._tokens.policies.get(rest)))
        return self._delete(rest) if request.method == "DELETE" else self._update(rest, request.body)

    def _update(self, id_: str, body: bytes) -> Pending:
        given, policy = _policy(body)
        if given not in ("", id_):
            raise Refusal(400, "Bad request: Policy ID in URL and payload do not match")
        if id_ in self._tokens.fixed:
            raise denied(_FILES) if id_ != EVERYTHING else Refusal(500, "Changing the Rules for the builtin global-management policy is not permitted")  # fmt: skip

        def edit(policies: Shapes, tokens: Shapes, index: int) -> None:
            if id_ not in policies:
                raise Refused(f"cannot find policy {id_}")
            other = _with_name({**self._tokens.fixed, **policies}, policy["Name"])
            if other is not None and other["ID"] != id_:
                raise Refused(f'Invalid Policy: A policy with name "{policy["Name"]}" already exists')
            policies[id_] = {**policies[id_], **policy, "ModifyIndex": index}

        return self._write(edit, lambda: _shown_policy(self._tokens.policies.get(id_)))

    def _delete(self, id_: str) -> Pending:
        if id_ in self._tokens.fixed:
            raise denied(_FILES) if id_ != EVERYTHING else Refusal(500, "Delete operation not permitted on the builtin global-management policy")  # fmt: skip

        def edit(policies: Shapes, tokens: Shapes, index: int) -> None:
            policies.pop(id_, None)
            for accessor, token in tokens.items():
                tokens[accessor] = {**token, "Policies": [policy for policy in token["Policies"] if policy != id_]}

        return self._write(edit, lambda: True)


class _TokenFamily(_Family):
    """Its methods are endpoints. All may raise Refusal."""

    def all(self, request: Request, rest: str) -> Pending:
        request.rights.need("acl")
        policy = request.argument("policy")

        def find() -> list[Shape]:
            found = [self._shown(id_) for id_, one in sorted(self._tokens.tokens.items()) if not policy or policy in one["Policies"]]  # fmt: skip
            return [{name: value for name, value in one.items() if name != "SecretID"} for one in found]

        return self._read(find)

    def itself(self, request: Request, rest: str) -> Pending:
        return self._read(lambda: self._shown(self._own(request), token_of(request)))

    def create(self, request: Request, rest: str) -> Pending:
        request.rights.need("acl", write=True)
        given = _token(request.body)
        return self._create(given, _policies(given), given.flag("Local"), given.text("Description"))

    def _create(self, given: Fields, links: list[tuple[str, str]], local: bool, description: str) -> Pending:
        id_, secret = given.text("AccessorID") or self._new_id(), given.text("SecretID") or self._new_id()
        if not _is_id(id_):
            raise Refusal(500, f"Failed acl token lookup by accessor: failed acl token lookup: {_NO_ID}")
        if not _is_id(secret):
            raise Refusal(500, "Invalid Token: SecretID is not a valid UUID")
        if self._tokens.is_in_a_file(secret):
            raise Refusal(500, "Invalid Token: SecretID is already in use")
        now = datetime.fromtimestamp(self._backend.env.wall_ms() / 1000, UTC).isoformat().replace("+00:00", "Z")

        def edit(policies: Shapes, tokens: Shapes, index: int) -> None:
            if id_ in {**self._tokens.tokens_of_files, **tokens}:
                raise Refused("Invalid Token: AccessorID is already in use")
            if any(token["Digest"] == digest(secret) for token in tokens.values()):
                raise Refused("Invalid Token: SecretID is already in use")
            tokens[id_] = {
                "AccessorID": id_,
                "Description": description,
                "Policies": _linked(links, {**self._tokens.fixed, **policies}),
                "Local": local,
                "CreateTime": now,
                "CreateIndex": index,
                "ModifyIndex": index,
                "Digest": digest(secret),
            }

        return self._write(edit, lambda: self._shown(id_, secret))

    def one(self, request: Request, rest: str) -> Pending:
        id_, _, clone = rest.partition("/")
        request.rights.need("acl", write=request.method != "GET")
        if not id_:
            raise Refusal(400, "Bad request: Missing token ID")
        if request.method == "DELETE":
            return self._delete(id_, request)
        if not _is_id(id_):
            lookup = f"failed acl token lookup: {_NO_ID}"
            raise Refusal(500, lookup if request.method == "GET" else f"Failed acl token lookup by accessor: {lookup}")
        if request.method == "GET":
            return self._read(lambda: self._shown(id_))
        given = _token(request.body)
        if not clone:
            return self._update(id_, given)
        found = self._tokens.tokens.get(id_)
        if clone != "clone" or found is None:
            raise acl_not_found()
        links = [(policy, "") for policy in found["Policies"]]
        return self._create(given, links, found["Local"], given.text("Description") or found["Description"])

    def _update(self, id_: str, given: Fields) -> Pending:
        if given.text("AccessorID") not in ("", id_):
            raise Refusal(400, "Bad request: Token Accessor ID in URL and payload do not match")
        if id_ in self._tokens.tokens_of_files:
            raise denied(_FILES)
        links, secret = _policies(given), given.text("SecretID")

        def edit(policies: Shapes, tokens: Shapes, index: int) -> None:
            before = tokens.get(id_)
            if before is None:
                raise Refused(f'Cannot find token "{id_}"')
            if secret not in ("", HIDDEN) and digest(secret) != before["Digest"]:
                raise Refused("Changing a tokens SecretID is not permitted")
            if given.flag("Local") != before["Local"]:
                raise Refused(f"cannot toggle local mode of {id_}")
            linked = _linked(links, {**self._tokens.fixed, **policies})
            changed = {"Description": given.text("Description"), "Policies": linked, "ModifyIndex": index}
            tokens[id_] = {**before, **changed}

        return self._write(edit, lambda: self._shown(id_, secret or HIDDEN))

    def _delete(self, id_: str, request: Request) -> Pending:
        if not _is_id(id_):
            raise Refusal(500, "Accessor ID is missing or an invalid UUID")
        if id_ == self._own(request):
            raise Refusal(500, "Deletion of the request's authorization token is not permitted")
        if id_ in self._tokens.tokens_of_files:
            raise denied(_FILES)

        def edit(policies: Shapes, tokens: Shapes, index: int) -> None:
            tokens.pop(id_, None)

        return self._write(edit, lambda: True)

    def _own(self, request: Request) -> str:
        """The id of the client's token. Empty for a client without one."""
        rights = request.rights
        return "" if not token_of(request) else rights.name if rights.name in self._tokens.tokens else rights.id

    def _shown(self, id_: str, secret: str = HIDDEN) -> Shape:
        """Raises Refusal."""
        token, policies = self._tokens.tokens.get(id_), self._tokens.policies
        if token is None:
            raise acl_not_found()
        links = [{"ID": policy, "Name": policies[policy]["Name"]} for policy in token["Policies"] if policy in policies]
        return {
            "AccessorID": id_,
            "SecretID": secret,
            "Description": token["Description"],
            **({"Policies": links} if links else {}),
            "Local": token["Local"],
            "CreateTime": token["CreateTime"],
            "Hash": _hash([token["Description"], links]),
            "CreateIndex": token["CreateIndex"],
            "ModifyIndex": token["ModifyIndex"],
        }


def _is_id(text: str) -> bool:
    try:
        return len(text) == 36 and str(UUID(text)) == text.lower()
    except ValueError:
        return False


def _with_name(policies: Shapes, name: str) -> Shape | None:
    return next((policy for policy in policies.values() if policy["Name"] == name), None)


def _hash(content: object) -> str:
    return b64encode(blake2b(packed(content), digest_size=32).digest()).decode()


def _shown_policy(policy: Shape | None) -> Shape:
    """Raises Refusal."""
    if policy is None:
        raise acl_not_found()
    shown = {**_listed_policy(policy), "Rules": policy["Rules"]}
    return shown if shown["Datacenters"] else {name: value for name, value in shown.items() if name != "Datacenters"}


def _listed_policy(policy: Shape) -> Shape:
    return {**{name: value for name, value in policy.items() if name != "Rules"}, "Hash": _hash(policy["Rules"])}


def _policy(body: bytes) -> tuple[str, Shape]:
    """Its id, empty if none is given, and the rest. Raises Refusal."""
    wrong = "Bad request: Policy decoding failed"
    given = Fields(decode(body, wrong, dict), wrong)
    given.only(_POLICY)
    name, rules = given.text("Name"), given.text("Rules")
    if not name:
        raise Refusal(500, "Invalid Policy: no Name is set")
    if not _NAME.fullmatch(name):
        raise Refusal(500, "Invalid Policy: invalid Name. Only alphanumeric characters, '-' and '_' are allowed")
    try:
        parse(rules)
    except ValueError as error:
        raise Refusal(500, f"Failed to parse ACL rules: {error}") from None
    datacenters = given.texts("Datacenters") or None
    return given.text("ID"), {"Name": name, "Description": given.text("Description"), "Rules": rules, "Datacenters": datacenters}  # fmt: skip


def _token(body: bytes) -> Fields:
    """Raises Refusal."""
    wrong = "Bad request: Token decoding failed"
    given = Fields(decode(body, wrong, dict), wrong)
    given.only(_TOKEN)
    other = next((name for name in _OTHER_RIGHTS if given.value(name) not in (None, "", "0s", 0, [])), None)
    if other is not None:
        raise Refusal(500, f"Invalid Token: {other} is not supported, expected Policies alone")
    return given


def _policies(given: Fields) -> list[tuple[str, str]]:
    """The id of each, or its name. Raises Refusal."""
    return [(link.text("ID"), link.text("Name")) for link in given.objects("Policies")]


def _linked(links: list[tuple[str, str]], policies: Shapes) -> list[str]:
    """The ids, each once. Raises Refused."""
    found = []
    for id_, name in links:
        policy = policies.get(id_) if id_ else _with_name(policies, name)
        if policy is None:
            raise Refused(f'No such ACL policy with {"ID" if id_ else "name"} "{id_ or name}"')
        found.append(policy["ID"])
    return list(dict.fromkeys(found))
