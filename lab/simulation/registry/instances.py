"""Registers and renews an instance directly at a member, without the request and the record format of any API."""

from quorate.servers.registry.health.monitor import expires
from quorate.servers.registry.registry import UNKNOWN, Done, EditRejectedError, Registry, Transaction
from quorate.servers.registry.state.records import PASSING, Instance, Key


def register(registry: Registry, instance: Instance, done: Done) -> None:
    """Add an instance or replace its record, and start its TTLs again."""

    def plan(transaction: Transaction) -> None:
        for check in filter(expires, instance.checks):
            transaction.renew(instance, check.id)
        registry.edit(transaction, instance.key, lambda before: instance)

    registry.transact(plan, done)


def heartbeat(registry: Registry, key: Key, check: str, done: Done) -> None:
    """Restart the TTL of a check, as an agent's heartbeat does. ``done`` receives ``UNKNOWN`` if there is none."""

    def plan(transaction: Transaction) -> None:
        record = transaction.record(key)
        found = None if record is None else record.check(check)
        if record is None or found is None:
            raise EditRejectedError(UNKNOWN)
        if (found.status, found.output) != (PASSING, ""):
            transaction.set(key, record.with_check(found._replace(status=PASSING, output="")))
        transaction.renew(record, check)

    registry.transact(plan, done, repeatable=True)
