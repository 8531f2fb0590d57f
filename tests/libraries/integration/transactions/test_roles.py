"""A PostgreSQL branch that switches its role can still be ended by the coordinator and by recovery."""

from collections.abc import Iterator

import pytest
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate.transactions import Postgres
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow


@pytest.fixture
def orders(bank: Bank) -> Iterator[Postgres]:
    """Yield a participant whose user is no superuser. A deferred trigger refuses any role but the tenant's."""
    bank.pg_run(
        """create role "app's" login; create role tenant role "app's"; grant all on accounts to tenant; """
        "create function only_tenant() returns trigger language plpgsql as "
        "$$ begin assert current_user = 'tenant'; return null; end $$; "
        "create constraint trigger only_tenant after update on accounts initially deferred "
        "for each row execute function only_tenant()"
    )
    yield Postgres("orders", f"{bank.postgres.conninfo} user=app's")
    bank.roll_back_all()
    bank.pg_run("""drop function only_tenant cascade; drop owned by tenant; drop role tenant, "app's\"""")


@pytest.mark.parametrize("switch", ["set local role", "set role"])
def test_branch_of_another_role_commits(bank: Bank, orders: Postgres, decisions: MemoryLog, switch: str) -> None:
    participants = [orders, bank.mariadb.participant("stock")]
    with (
        Coordinator(decisions, participants, sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
        coordinator.transaction() as tx,
    ):
        tx.enlist(orders).execute(f"{switch} tenant; update accounts set balance = balance - 7 where id = 1")
        tx.enlist("stock").cursor().execute("update accounts set balance = balance + 7 where id = 1")
        tx.prepare()
        assert bank.pg_run("select owner from pg_prepared_xacts") == [("app's",)]
    bank.check(moved=7)
