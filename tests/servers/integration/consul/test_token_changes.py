"""A blocking query is authorized with the permissions that its token has when the response is sent."""

from tests.support.registry import Member, call, run_members

from quorate.servers.consul.acl.resolver import AclResolver, Authorizer
from quorate.servers.consul.endpoints.acl.token_store import POLICIES, TOKENS, TokenStore
from quorate.servers.registry.registry import Transaction


def test_request_permissions_follow_every_change_of_the_token() -> None:
    async def main(member: Member) -> None:
        backend, transact = member.backend, member.registry.transact
        access = AclResolver(True)
        TokenStore(backend, access)

        async def allow(secret: str, service: str) -> None:
            def plan(transaction: Transaction) -> None:
                rules = f'service "{service}" {{ policy = "read" }}'
                transaction.put(POLICIES, "p", {"ID": "p", "Name": "p", "Rules": rules, "Datacenters": None})
                transaction.put(TOKENS, "t", {"AccessorID": "t", "SecretID": secret, "Policies": ["p"]})

            assert await call(transact, plan) is None

        def seen(authorizer: Authorizer) -> list[str]:
            return [service for service in ("db", "web") if authorizer.allows("service", service)]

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
        assert await call(transact, lambda transaction: transaction.delete(TOKENS, "t")) is None
        assert (seen(first), seen(second)) == ([], [])

    run_members(main, 1)
