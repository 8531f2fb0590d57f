"""A blocking query is authorized with the permissions that its token has when the response is sent."""

import json
from pathlib import Path

from tests.support.clusters import running_ensemble
from tests.support.ensembles import OURS
from tests.support.registry import call, run

from quorate.consul.acl.resolver import HIDDEN, AclResolver, Authorizer
from quorate.consul.acl_api.token_store import ObjectsById, TokenStore
from quorate.consul.catalog import acl_filter
from quorate.consul.catalog.backend import CatalogBackend
from quorate.net.backlog import Backlog
from quorate.registry.registry import Registry

SERVICES = b'{"db":[],"web":[]}'


def test_request_permissions_follow_every_change_of_the_token(tmp_path: Path) -> None:
    async def main(registry: Registry, _: Registry) -> None:
        backend = CatalogBackend(registry.env, registry, "10.0.0.1:8500", Backlog(registry.env))
        access = AclResolver({}, Authorizer("anonymous"))
        store = TokenStore(backend, access)

        async def allow(secret: str, service: str) -> None:
            def edit(policies: ObjectsById, roles: ObjectsById, tokens: ObjectsById, index: int) -> None:
                rules = f'service "{service}" {{ policy = "read" }}'
                policies["p"] = {"Rules": rules, "Datacenters": None, "ModifyIndex": index}
                tokens["t"] = {"SecretID": secret, "Policies": ["p"], "ModifyIndex": index}

            assert await call(store.change, edit) == ""

        def seen(authorizer: Authorizer) -> list[str]:
            return list(json.loads(backend.acl_filter_cache.part(authorizer, acl_filter.services, SERVICES)))

        await allow("first", "web")
        first = access.resolve("first")
        for service in ("web", "db", "web"):
            await allow("first", service)
            assert first.allows("service", service)
            assert seen(first) == [service]
        # A member may learn in one step that a token was deleted and that a new token has its ID.
        await allow("second", "web")
        second = access.resolve("second")
        assert (seen(first), seen(second)) == ([], ["web"])
        await allow("second", "db")
        assert await call(store.change, lambda policies, roles, tokens, index: tokens.clear()) == ""
        assert (seen(first), seen(second)) == ([], [])

        def store_without_secret(policies: ObjectsById, roles: ObjectsById, tokens: ObjectsById, index: int) -> None:
            tokens["t"] = {"Policies": ["p"], "ModifyIndex": index}

        assert await call(store.change, store_without_secret) == ""
        assert access.find_managed(HIDDEN) is None

    with running_ensemble(OURS, tmp_path) as ensemble:
        run(ensemble, main)
