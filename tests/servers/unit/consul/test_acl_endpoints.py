"""The ``/v1/acl`` endpoints, on servers in virtual time.

tests/servers/compat/consul compares the responses with Consul's.
"""

import json
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from tests.support.tokens import put_tokens
from tests.support.virtual_consul import Exchange, VirtualConsul
from tests.support.virtual_servers import VirtualServers

from quorate.servers.consul.acl.resolver import HIDDEN, MANAGEMENT, AclResolver, Authorizer
from quorate.servers.consul.endpoints.acl import token_store
from quorate.servers.consul.endpoints.acl.token_store import (
    ANONYMOUS_ID,
    GLOBAL_MANAGEMENT_ID,
    POLICIES,
    TOKENS,
    TokenStore,
)
from quorate.servers.registry.state.replica import Plan

pytestmark = pytest.mark.slow

RULES = {"reader": 'acl = "read"', "nothing": ""}
"""The rules of the tokens that exist besides "root", by secret."""
READER_ID, ROOT_ID = Authorizer("reader").id, Authorizer(MANAGEMENT).id
TOKEN, SECRET, ADMIN, ADMIN_SECRET, EXPIRING, OTHER = (f"{digit * 8}-0000-4000-8000-{digit * 12}" for digit in "abcdef")
WRITE_A, WRITE_B = (f'key "{name}" {{ policy = "write" }}' for name in "ab")
MANAGES = {"Policies": [{"ID": GLOBAL_MANAGEMENT_ID}]}


def static_token() -> AclResolver:
    return AclResolver(True, "root")


def no_tokens() -> AclResolver:
    return AclResolver(True)


class Api:
    """Sends requests to one member. A request is "METHOD path", with a path below ``/v1/acl/`` or an absolute one."""

    def __init__(self, cluster: VirtualConsul) -> None:
        self.cluster, self.sid = cluster, cluster.world.leader()
        self.ids: dict[str, str] = {}
        """The values for the placeholders in paths."""

    def send(self, request: str, body: object = None, token: str = "root") -> Exchange:
        method, path = request.format_map(self.ids).split(" ")
        target = (path if path.startswith("/") else f"/v1/acl/{path}") + ("&" if "?" in path else "?")
        return self.cluster.send(self.sid, method, f"{target}token={token}", body)

    def outcome(self, exchange: Exchange) -> str:
        """Wait for the response, and return its status and body."""
        self.cluster.until(lambda: exchange.response is not None, "the request ends", 10)
        assert exchange.response is not None
        return f"{exchange.status} {exchange.response.body.decode()}"

    def text(self, request: str, body: object = None, token: str = "root") -> str:
        return self.outcome(self.send(request, body, token))

    def __call__(self, request: str, body: object = None, token: str = "root") -> Any:
        """Return the JSON of a request that must succeed."""
        status, _, text = self.text(request, body, token).partition(" ")
        assert status == "200", text
        return json.loads(text)

    def writable(self, token: str) -> str:
        """Return which of the keys "a" and "b" the token may write."""
        outcomes = {key: self.text(f"PUT /v1/kv/{key}", None, token) for key in "ab"}
        assert set(outcomes.values()) <= {"200 true", "403 Permission denied"}
        return "".join(key for key in "ab" if outcomes[key] == "200 true")

    def watch(self, path: str, token: str) -> Exchange:
        """Start a blocking query, and wait until it blocks."""
        first = self.send(f"GET {path}", None, token)
        assert self.outcome(first).startswith("200")
        query = self.send(f"GET {path}?index={first.index}", None, token)
        self.cluster.advance(0.02)
        assert query.response is None
        return query


class Servers(Api):
    """The API of the leader of three servers."""

    def __init__(self, access: Callable[[], AclResolver] = static_token) -> None:
        self.servers = VirtualServers(access=access)
        super().__init__(self.servers)

    def populate(self) -> Servers:
        """Add two policies, two roles, and a token of each kind. TOKEN has the policy "a" and the role "b"."""
        registry = self.servers.registries[self.sid]
        self.cluster.world.enter(self.sid, registry.transact, partial(put_tokens, RULES), lambda error: None)
        for name, rules in (("a", WRITE_A), ("b", WRITE_B)):
            self.ids[f"policy_{name}"] = self("PUT policy", {"Name": name, "Rules": rules})["ID"]
            self.ids[f"role_{name}"] = self("PUT role", {"Name": name, "Policies": [{"Name": name}]})["ID"]
        links = {"Policies": [{"Name": "a"}], "Roles": [{"Name": "b"}]}
        self("PUT token", {"AccessorID": TOKEN, "SecretID": SECRET, "Description": "first", **links})
        self("PUT token", {"AccessorID": ADMIN, "SecretID": ADMIN_SECRET, **MANAGES})
        self("PUT token", {"AccessorID": EXPIRING, "SecretID": EXPIRING, "ExpirationTTL": "1h"})
        self("PUT create", {"ID": "legacy", "Name": "old", "Rules": WRITE_A})
        self.ids["legacy"] = self("GET token/self", None, "legacy")["AccessorID"]
        return self

    def move_clocks(self, seconds: int) -> None:
        for machine in self.cluster.world.machines.values():
            machine.wall_offset_ms += seconds * 1000

    def transact(self, plan: Plan) -> None:
        """Change the stored documents directly."""
        errors: list[str | None] = []
        self.cluster.world.enter(self.sid, self.servers.registries[self.sid].transact, plan, errors.append)
        self.cluster.until(lambda: errors == [None], "the transaction is committed", 5)

    def stored_tokens(self) -> list[str]:
        return list(self.servers.registries[self.sid].catalog.documents(TOKENS))


def start_token_store(api: Servers, access: AclResolver) -> None:
    def start() -> None:
        TokenStore(api.servers.catalogs[api.sid], access)

    api.cluster.world.enter(api.sid, start)


@pytest.fixture(scope="module")
def shared() -> Servers:
    """Populated servers for the tests that change nothing."""
    return Servers().populate()


@pytest.fixture
def api() -> Servers:
    return Servers().populate()


# ---- permissions

READS = [
    "GET policies",
    "GET policy/name/a",
    "GET policy/{policy_a}",
    "GET roles",
    "GET role/name/a",
    "GET role/{role_a}",
    "GET tokens",
    f"GET token/{TOKEN}",
    "GET rules/translate/{legacy}",
    "POST rules/translate",
    "GET auth-methods",
]
WRITES = [
    *[f"PUT {path}" for path in ("policy", "role", "token", "create", "update", "clone/legacy", "destroy/legacy")],
    *[f"{verb} {path}" for verb in ("PUT", "DELETE") for path in ("policy/{policy_a}", "role/{role_a}")],
    *[f"{verb} token/{TOKEN}" for verb in ("PUT", "DELETE")],
    f"PUT token/{TOKEN}/clone",
    "GET list",
]


def test_a_read_needs_acl_read_and_a_change_or_a_secret_needs_acl_write(shared: Servers) -> None:
    for request in READS:
        assert shared.text(request, None, "reader").startswith("200"), request
    for token, requests in (("nothing", READS + WRITES), ("reader", WRITES)):
        for request in requests:
            # The malformed index shows that the permission is checked first.
            assert shared.text(f"{request}?index=x", None, token) == "403 Permission denied", request


def test_only_a_client_that_may_change_tokens_sees_their_secrets(shared: Servers) -> None:
    assert [shared(f"GET token/{TOKEN}", None, token)["SecretID"] for token in ("reader", "root")] == [HIDDEN, SECRET]
    assert shared(f"GET token/{ROOT_ID}")["SecretID"] == HIDDEN


@pytest.mark.parametrize(("secret", "id_"), [(SECRET, TOKEN), ("root", ROOT_ID), ("anonymous", ANONYMOUS_ID)])
def test_every_token_may_read_itself(shared: Servers, secret: str, id_: str) -> None:
    found = shared("GET token/self", None, secret)
    assert (found["AccessorID"], found["SecretID"]) == (id_, secret)


@pytest.mark.parametrize(("path", "rules"), [("tokens", ""), ("list", 'acl = "read"')])
def test_a_blocking_query_needs_its_permission_also_when_its_wait_ends(path: str, rules: str) -> None:
    api = Servers()
    policy = api("PUT policy", {"Name": "p", "Rules": 'acl = "write"'})["ID"]
    query = api.watch(path, api("PUT token", {"Policies": [{"ID": policy}]})["SecretID"])
    api(f"PUT policy/{policy}", {"Name": "p", "Rules": rules})
    assert api.outcome(query) == "403 Permission denied"


# ---- rejected requests

STATIC_ERROR = "403 Permission denied: it is defined in the servers' configuration"
REJECTED: list[tuple[str, object, str]] = [
    ("PUT policy", {"Name": "c", "ID": OTHER}, "400 Bad request: Cannot specify the ID"),
    ("PUT policy", {"Name": "c", "Other": 1}, "400 Bad request: Policy decoding failed"),
    ("PUT policy", {}, "500 Invalid Policy: no Name is set"),
    ("PUT policy", {"Name": "a b"}, "500 Invalid Policy: invalid Name"),
    ("PUT policy", {"Name": "c", "Rules": "key"}, "500 Failed to parse ACL rules"),
    ("PUT policy", {"Name": "a"}, '500 Invalid Policy: A Policy with Name "a" already exists'),
    ("PUT policy", {"Name": "reader"}, '500 Invalid Policy: A Policy with Name "reader" already exists'),
    ("GET policy/", None, "400 Bad request: Missing policy ID"),
    ("GET policy/x", None, "500 failed acl policy lookup"),
    (f"GET policy/{'x' * 36}", None, "500 failed acl policy lookup"),
    (f"GET policy/{'a' * 32}----", None, "500 failed acl policy lookup"),
    (f"GET policy/{OTHER}", None, "403 ACL not found"),
    ("GET policy/name/c", None, "403 ACL not found"),
    ("PUT policy/{policy_a}", {"Name": "a", "ID": OTHER}, "400 Bad request: Policy ID in URL and payload do not"),
    ("PUT policy/{policy_a}", {"Name": "b"}, '500 Invalid Policy: A policy with name "b" already exists'),
    (f"PUT policy/{OTHER}", {"Name": "c"}, "500 cannot find policy"),
    (f"PUT policy/{GLOBAL_MANAGEMENT_ID}", {"Name": "c"}, "500 Changing the Rules for the builtin global-management"),
    (f"DELETE policy/{GLOBAL_MANAGEMENT_ID}", None, "500 Delete operation not permitted on the builtin"),
    ("PUT role", {"Name": "c", "Roles": []}, "400 Bad request: Role decoding failed"),
    ("PUT role", {"Name": "c", "ID": OTHER}, "400 Bad request: Role ID in URL and payload do not match"),
    ("PUT role", {}, "500 Invalid Role: no Name is set"),
    ("PUT role", {"Name": "a b"}, "500 Invalid Role: invalid Name"),
    ("PUT role", {"Name": "a"}, '500 Invalid Role: A Role with Name "a" already exists'),
    ("PUT role/{role_a}", {"Name": "b"}, '500 Invalid Role: A role with name "b" already exists'),
    (f"PUT role/{OTHER}", {"Name": "c"}, "500 cannot find role"),
    ("GET role/", None, "400 Bad request: Missing role ID"),
    ("GET role/x", None, "500 failed acl role lookup"),
    (f"GET role/{OTHER}", None, "404"),
    ("GET role/name/", None, "400 Bad request: Missing role Name"),
    ("GET role/name/reader", None, "404"),
    ("PUT token", {"Other": 1}, "400 Bad request: Token decoding failed"),
    ("PUT token", {"AuthMethod": "k8s"}, "500 Invalid Token: AuthMethod is not supported"),
    ("PUT token", {"AccessorID": "x"}, "500 Failed acl token lookup by accessor"),
    ("PUT token", {"SecretID": "x"}, "500 Invalid Token: SecretID is not a valid UUID"),
    ("PUT token", {"SecretID": SECRET}, "500 Invalid Token: SecretID is already in use"),
    ("PUT token", {"AccessorID": TOKEN}, "500 Invalid Token: AccessorID is already in use"),
    ("PUT token", {"AccessorID": ROOT_ID}, "500 Invalid Token: AccessorID is already in use"),
    ("PUT token", {"Policies": [{"Name": "c"}]}, '500 No such ACL policy with name "c"'),
    ("PUT token", {"Policies": [{"ID": OTHER, "Name": "reader"}]}, "500 No such ACL policy with ID"),
    ("PUT token", {"Roles": [{"Name": "reader"}]}, '500 No such ACL role with name "reader"'),
    ("GET tokens?policy=a&role=b", None, "500 can only filter by one of"),
    ("GET token/", None, "400 Bad request: Missing token ID"),
    ("GET token/x", None, "500 failed acl token lookup"),
    ("PUT token/x", {}, "500 Failed acl token lookup by accessor"),
    (f"GET token/{OTHER}", None, "403 ACL not found"),
    (f"PUT token/{OTHER}", {}, "500 Cannot find token"),
    (f"PUT token/{ROOT_ID}", {}, STATIC_ERROR),
    (f"PUT token/{TOKEN}", {"AccessorID": OTHER}, "400 Bad request: Token Accessor ID in URL and payload do not"),
    (f"PUT token/{TOKEN}", {"SecretID": OTHER}, "500 Changing a tokens SecretID is not permitted"),
    (f"PUT token/{TOKEN}", {"Local": True}, "500 cannot toggle local mode"),
    (f"PUT token/{TOKEN}", {"ExpirationTTL": "1h"}, "500 Cannot change expiration time"),
    (f"PUT token/{EXPIRING}", {"ExpirationTime": "2100-01-01T00:00:00Z"}, "500 Cannot change expiration time"),
    (f"PUT token/{TOKEN}/other", {}, "403 ACL not found"),
    (f"PUT token/{OTHER}/clone", {}, "403 ACL not found"),
    ("PUT token/{legacy}/clone", {}, "500 Cannot clone a legacy ACL"),
    ("DELETE token/x", None, "500 Accessor ID is missing or an invalid UUID"),
    (f"DELETE token/{ANONYMOUS_ID}", None, "500 Delete operation not permitted on the anonymous token"),
    (f"DELETE token/{ROOT_ID}", None, "500 Deletion of the request's authorization token is not permitted"),
    ("PUT bootstrap", None, "403 Permission denied: ACL bootstrap no longer allowed"),
    ("PUT create", {"Other": 1}, "400 Request decode failed"),
    ("PUT create", {"Type": "other"}, "500 Invalid ACL Type"),
    ("PUT create", {"Rules": "key"}, "500 ACL rule compilation failed"),
    ("PUT update", None, "400 ACL ID must be set"),
    ("PUT update", {"ID": "root"}, STATIC_ERROR),
    ("PUT update", {"ID": HIDDEN}, "400 Bad request: ID is <hidden>"),
    ("PUT update", {"ID": SECRET}, "500 Cannot use legacy endpoint to modify a non-legacy token"),
    ("PUT update", {"ID": EXPIRING}, "500 Cannot use legacy endpoint to modify a non-legacy token"),
    (f"PUT clone/{SECRET}", None, "403 ACL not found"),
    ("PUT destroy/", None, "400 Missing ACL"),
    ("PUT destroy/root", None, STATIC_ERROR),
    ("PUT destroy/anonymous", None, "500 Permission denied: Cannot delete anonymous token"),
    ("GET info/", None, "400 Missing ACL"),
    ("POST rules/translate", "key", "400 Bad request: Failed to parse rules"),
    (f"GET rules/translate/{OTHER}", None, "403 ACL not found"),
    (f"GET rules/translate/{TOKEN}", None, "500 The specified token does not have any rules set"),
    ("GET templated-policies", None, "501"),
]


@pytest.mark.parametrize(("sent", "body", "error"), REJECTED)
def test_an_invalid_request_is_rejected(shared: Servers, sent: str, body: object, error: str) -> None:
    assert shared.text(sent, body)[: len(error)] == error


def test_a_stored_token_cannot_delete_itself(shared: Servers) -> None:
    assert shared.text(f"DELETE token/{ADMIN}", None, ADMIN_SECRET).startswith("500 Deletion of the request's")


def test_the_static_token_cannot_be_deleted(shared: Servers) -> None:
    assert shared.text(f"DELETE token/{ROOT_ID}", None, ADMIN_SECRET).startswith(STATIC_ERROR)


def test_a_new_token_cannot_have_the_secret_of_a_static_one() -> None:
    api = Servers(lambda: AclResolver(True, SECRET))
    assert api.text("PUT token", {"SecretID": SECRET}, SECRET) == "500 Invalid Token: SecretID is already in use"


# ---- reads


@pytest.mark.parametrize(
    ("path", "names"),
    [
        ("policies", {"global-management", "a", "b", *RULES}),
        ("roles", {"a", "b"}),
        ("roles?policy={policy_b}", {"b"}),
        ("tokens?policy={policy_a}", {TOKEN}),
        ("tokens?role={role_b}", {TOKEN}),
        (f"tokens?policy={GLOBAL_MANAGEMENT_ID}", {ROOT_ID, ADMIN}),
        (f"tokens?policy={READER_ID}", {READER_ID}),
        ("tokens?authmethod=k8s", set()),
        ("tokens?servicename=web", set()),
    ],
)
def test_lists_and_their_filters(shared: Servers, path: str, names: set[str]) -> None:
    assert {one.get("Name") or one["AccessorID"] for one in shared(f"GET {path}")} == names


def test_responses_have_consuls_fields(shared: Servers) -> None:
    common = {"Description", "Hash", "CreateIndex", "ModifyIndex"}
    policy, role = shared("GET policy/name/a"), shared("GET role/name/a")
    assert (policy, role) == (shared("GET policy/{policy_a}"), shared("GET role/{role_a}"))
    assert (policy.keys() - common, policy["Rules"]) == ({"ID", "Name", "Rules"}, WRITE_A)
    assert role.keys() - common == {"ID", "Name", "Policies"}
    assert role["Policies"] == [{"ID": policy["ID"], "Name": "a"}]
    assert shared("GET policies")[0].keys() - common == {"ID", "Name", "Datacenters"}
    common |= {"AccessorID", "SecretID", "Local", "CreateTime"}
    found = [shared(f"GET token/{id_}").keys() - common for id_ in (TOKEN, EXPIRING, "{legacy}")]
    assert found == [{"Policies", "Roles"}, {"ExpirationTime"}, {"Rules"}]
    assert shared("GET policy/name/reader")["Rules"] == RULES["reader"]


def test_the_legacy_api_shows_only_tokens_that_it_can_express(shared: Servers) -> None:
    listed = {one["ID"]: one["Type"] for one in shared("GET list")}
    assert listed == {"anonymous": "client", "legacy": "client", ADMIN_SECRET: "management", HIDDEN: "management"}
    (found,) = shared("GET info/legacy", None, "")
    assert (found["Name"], found["Rules"]) == ("old", WRITE_A)
    assert [shared(f"GET info/{secret}") for secret in (SECRET, "unknown")] == [[], []]
    assert shared("GET info/root")[0]["Type"] == "management"


def test_legacy_rules_are_translated_into_prefix_rules(shared: Servers) -> None:
    translated = 'key_prefix "a" {\n  policy = "write"\n}'
    assert shared.text("GET rules/translate/{legacy}") == f"200 {translated}"
    found = shared.text("POST rules/translate", f'# note\n{WRITE_A} operator = "read"')
    assert found == f'200 # note\n{translated}\n\noperator = "read"'


# ---- changes


def test_a_token_follows_the_changes_of_its_policies_and_roles(api: Servers) -> None:
    assert api.writable(SECRET) == "ab"
    elsewhere = {"Name": "renamed", "Rules": WRITE_A, "Datacenters": ["dc2"]}
    assert api("PUT policy/{policy_a}", elsewhere)["Datacenters"] == ["dc2"]
    assert api.writable(SECRET) == "b"
    api("PUT role/{role_b}", {"Name": "b"})
    assert api.writable(SECRET) == ""
    api("PUT policy/{policy_a}", {**elsewhere, "Datacenters": ["dc1", "dc2"]})
    api("PUT role/{role_b}", {"Name": "c", "Policies": [{"ID": api.ids["policy_b"]}]})
    assert api.writable(SECRET) == "ab"
    assert api("DELETE policy/{policy_a}") is True
    assert api.writable(SECRET) == "b"
    assert api("DELETE role/{role_b}") is True
    assert api.writable(SECRET) == ""
    assert not api(f"GET token/{TOKEN}").keys() & {"Policies", "Roles"}
    assert api("GET tokens?policy={policy_a}") == []


def test_a_token_is_cloned_updated_and_deleted(api: Servers) -> None:
    clone = api(f"PUT token/{TOKEN}/clone", {})
    assert (clone["Description"], api.writable(clone["SecretID"]), api.writable(SECRET)) == ("first", "ab", "ab")
    expiring = api(f"GET token/{EXPIRING}")
    clone = api(f"PUT token/{EXPIRING}/clone", {"Description": "copy"})
    assert (clone["Description"], clone["ExpirationTime"]) == ("copy", expiring["ExpirationTime"])
    assert api(f"PUT token/{EXPIRING}", expiring)["ExpirationTime"] == expiring["ExpirationTime"]
    assert api(f"PUT token/{TOKEN}", {"Roles": [{"ID": api.ids["role_a"]}]})["SecretID"] == SECRET
    assert api.writable(SECRET) == "a"
    assert api(f"PUT token/{TOKEN}", {"SecretID": HIDDEN})["SecretID"] == HIDDEN
    assert api(f"DELETE token/{TOKEN}") is True
    assert api.text("PUT /v1/kv/a", None, SECRET) == "403 ACL not found"


def test_legacy_tokens_are_created_changed_and_destroyed(api: Servers) -> None:
    assert api("PUT /v1/kv/a/below", None, "legacy")
    clone = api("PUT clone/legacy")["ID"]
    api("PUT update", {"ID": "legacy", "Rules": WRITE_B})
    created = [api("PUT create", body)["ID"] for body in (None, {"Type": "management"})]
    assert [api.writable(secret) for secret in ("legacy", clone, *created)] == ["b", "a", "", "ab"]
    api("PUT token/{legacy}", {"Policies": [{"Name": "a"}]})
    assert (api.writable("legacy"), api("GET info/legacy")) == ("a", [])
    assert [api(f"PUT destroy/{secret}") for secret in (clone, "unknown")] == [True, True]
    assert api.text("PUT /v1/kv/a", None, clone) == "403 ACL not found"


def test_clients_without_a_token_have_the_anonymous_tokens_permissions_also_after_a_restart(api: Servers) -> None:
    api("PUT update", {"ID": "anonymous", "Rules": WRITE_B})
    assert api.writable("") == "b"
    api(f"PUT token/{ANONYMOUS_ID}", {"Policies": [{"Name": "a"}]})
    assert api.writable("") == "a"
    api("PUT policy/{policy_a}", {"Name": "a", "Rules": WRITE_A + WRITE_B})
    api(f"PUT token/{TOKEN}", {})
    assert api.writable("") == "ab"
    assert api.text("GET token/self", None, "") == "403 ACL not found"
    access = no_tokens()
    start_token_store(api, access)
    assert access.anonymous.allows("key", "b", write=True)


def test_an_expanded_token_shows_the_default_policy() -> None:
    api = Servers(lambda: AclResolver(True, "root", default_allow=True))
    assert api(f"GET token/{ANONYMOUS_ID}?expanded=true")["AgentACLDefaultPolicy"] == "allow"


def test_a_denial_also_limits_a_management_token(api: Servers) -> None:
    api("PUT policy/{policy_b}", {"Name": "b", "Rules": WRITE_B.replace("write", "deny")})
    api(f"PUT token/{ADMIN}", {**MANAGES, "Roles": [{"Name": "b"}]})
    api("PUT update", {"ID": "legacy", "Type": "management", "Rules": WRITE_A.replace("write", "deny")})
    assert [api.writable(ADMIN_SECRET), api.writable("legacy")] == ["a", "b"]


def test_a_policy_that_cannot_be_parsed_takes_all_permissions_from_its_tokens(api: Servers) -> None:
    policy: dict[str, Any] = {**api("GET policy/{policy_a}"), "Rules": "key", "Datacenters": None}
    api.transact(lambda transaction: transaction.put(POLICIES, policy["ID"], policy))
    assert api.writable(SECRET) == ""


def test_a_held_authorizer_loses_its_rules_with_its_token(api: Servers, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(token_store, "_RECENT_MAX", 1)
    access = no_tokens()
    start_token_store(api, access)
    first, admin = access.resolve(SECRET), access.resolve(ADMIN_SECRET)
    assert (access.resolve(SECRET), admin.restricted) == (first, False)
    api(f"PUT token/{TOKEN}", {"Policies": [{"Name": "b"}]})
    assert [first.allows("key", key) for key in "ab"] == [False, True]
    # A member that restores a snapshot may learn in one step that a new token has the ID of a deleted one.
    reused = {"AccessorID": TOKEN, "SecretID": OTHER, "Policies": [api.ids["policy_a"]]}
    api.transact(lambda transaction: transaction.put(TOKENS, TOKEN, reused))
    assert [first.allows("key", "b"), access.resolve(OTHER).allows("key", "a")] == [False, True]
    api(f"DELETE token/{ADMIN}")
    assert not admin.allows("key", "a")


def test_concurrent_requests_cannot_give_one_id_or_secret_to_two_tokens() -> None:
    api = Servers()
    for body in ({"AccessorID": TOKEN}, {"SecretID": SECRET}):
        sent = [api.send("PUT token", body) for _ in range(2)]
        assert [api.outcome(one)[:3] for one in sent] == ["200", "500"]
    sent = [api.send("PUT create", {"ID": "legacy"}) for _ in range(2)]
    assert [api.outcome(one)[:3] for one in sent] == ["200", "200"]
    assert [one["SecretID"] for one in api("GET tokens")].count("legacy") == 1


def test_the_static_token_has_the_management_policy(shared: Servers) -> None:
    assert shared(f"GET token/{ROOT_ID}")["Policies"] == [{"ID": GLOBAL_MANAGEMENT_ID, "Name": "global-management"}]


@pytest.mark.parametrize(
    ("path", "body"), [(f"token/{TOKEN}", {"Description": "late"}), ("update", {"ID": SECRET, "Name": "late"})]
)
def test_an_update_does_not_revive_a_token_that_is_being_deleted(path: str, body: object) -> None:
    api = Servers()
    api("PUT token", {"AccessorID": TOKEN, "SecretID": SECRET})
    api.send(f"DELETE token/{TOKEN}")
    api.text(f"PUT {path}", body)
    assert api.text(f"GET token/{TOKEN}") == "403 ACL not found"


def test_a_restarted_server_judges_no_token_before_it_has_loaded_them() -> None:
    api = Servers()
    api.servers.restart(api.sid)
    assert api.text("GET /v1/kv/a?stale", None, SECRET) == "500 No cluster leader"


# ---- expiration


def test_a_token_expires_by_the_wall_clock_and_is_then_deleted() -> None:
    api = Servers()
    token = api("PUT token", {"AccessorID": TOKEN, "SecretID": SECRET, "ExpirationTTL": "1m", **MANAGES})
    api.move_clocks(59)
    api(f"PUT token/{TOKEN}", token)
    api.move_clocks(-1)
    api.cluster.advance(1.5)
    assert api.writable(SECRET) == "ab", "the timer has fired early, because the clock was set back"
    api.move_clocks(1)
    assert api.text(f"PUT token/{TOKEN}", token).startswith("500 Cannot find token")
    assert [api.text("GET token/self", None, SECRET), api.text(f"GET token/{TOKEN}")] == ["403 ACL not found"] * 2
    assert api.stored_tokens() == [TOKEN]
    api.cluster.until(lambda: not api.stored_tokens(), "the token is deleted", 1)


def test_a_server_that_starts_with_an_expired_token_deletes_it(api: Servers) -> None:
    api.move_clocks(3600)
    start_token_store(api, no_tokens())
    api.cluster.until(lambda: EXPIRING not in api.stored_tokens(), "the token is deleted", 1)


# ---- bootstrap


@pytest.mark.parametrize("body", [None, {"BootstrapSecret": SECRET}])
def test_only_the_first_bootstrap_gets_a_management_token(body: object) -> None:
    api = Servers(no_tokens)
    assert api.text("GET tokens").startswith("403 ACL system must be bootstrapped")
    secret = api("PUT bootstrap", body, "")["SecretID"]
    assert (secret == SECRET, api.writable(secret)) == (body is not None, "ab")
    assert api.text("PUT bootstrap", None, "").startswith("403 Permission denied: ACL bootstrap no longer allowed")
    assert api.text("GET tokens") == "403 ACL not found"


def test_a_server_with_a_static_token_closes_the_bootstrap_for_the_others() -> None:
    api = Servers(no_tokens)
    world, catalogs = api.cluster.world, api.servers.catalogs
    world.enter(api.sid, TokenStore(catalogs[api.sid], no_tokens()).close_bootstrap)
    follower = api.servers.followers[0]
    store = TokenStore(catalogs[follower], static_token())
    api.cluster.cut_off(follower)
    world.enter(follower, store.close_bootstrap)
    api.cluster.advance(9)
    assert api.text("GET tokens").startswith("403 ACL system must be bootstrapped")
    world.network.heal()
    world.enter(follower, store.close_bootstrap)
    api.cluster.until(lambda: api.text("GET tokens") == "403 ACL not found", "the second attempt succeeds", 8)
    assert api.text("PUT bootstrap").startswith("403 Permission denied: ACL bootstrap no longer allowed")


def test_without_acls_the_endpoints_are_disabled() -> None:
    assert Api(VirtualConsul()).text("GET tokens") == "401 ACL support disabled"
