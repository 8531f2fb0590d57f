"""Registers an instance directly at a member, without the request and the record format of any API."""

from quorate.servers.registry.health.monitor import expires
from quorate.servers.registry.registry import Done, Registry, Transaction
from quorate.servers.registry.state.records import Instance


def register(registry: Registry, instance: Instance, done: Done) -> None:
    """Add an instance or replace its record, and start its TTLs again, as a Eureka registration does."""

    def edit(before: Instance | None) -> Instance:
        return instance._replace(owner=registry.member if before is None else before.owner)

    def plan(transaction: Transaction) -> None:
        for check in filter(expires, instance.checks):
            transaction.renew(instance, check.id)
        registry.edit(transaction, instance.key, edit)

    registry.transact(plan, done)
