"""The command CHANGE_ROWS."""

import pytest
from tests.servers.unit.kv.machines import apply_one, copy

from lab.simulation.paxos.digest import digest_of
from quorate.errors import RemoteProtocolError
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.results import Result
from quorate.servers.kv.protocol.rows import (
    DELETE,
    EXPECT,
    EXPECT_RENEWALS,
    PUT,
    RENEW,
    RowOperation,
    change_rows_body,
    lease_row,
)
from quorate.servers.kv.store.state_machine import KvStateMachine


def change(machine: KvStateMachine, *operations: RowOperation, kind: int = 0, body: bytes = b"") -> Result:
    return apply_one(machine, commands.pack_command(commands.CHANGE_ROWS, change_rows_body(0, operations, kind, body)))


def test_a_change_applies_only_if_the_rows_that_it_read_are_unchanged() -> None:
    machine = KvStateMachine()
    create = RowOperation(EXPECT, b"t a"), RowOperation(PUT, b"t a", data=b"1")
    revision = change(machine, *create).revision
    assert change(machine, *create, RowOperation(PUT, b"t b")).status == commands.OUTDATED
    assert (
        change(machine, RowOperation(EXPECT, b"t a", revision), RowOperation(DELETE, b"t a")).revision == revision + 1
    )
    assert not machine.tables.rows


def test_a_renewal_takes_no_revision_and_defeats_an_expiry_also_after_a_snapshot() -> None:
    machine = KvStateMachine()
    revision = change(machine, RowOperation(PUT, b"t a")).revision
    assert change(machine, RowOperation(RENEW, b"t a", data=b"check")).revision == revision
    for one in (machine, copy(machine)):
        for seen, status in ((0, commands.OUTDATED), (1, commands.OK)):
            expiry = RowOperation(EXPECT_RENEWALS, b"t a", seen, b"check"), RowOperation(DELETE, b"t a")
            assert change(one, *expiry).status == status


def test_deleting_a_name_ends_its_descendants_and_their_leases() -> None:
    machine = KvStateMachine()
    session = RowOperation(PUT, lease_row(7), parents=(b"on node",))
    change(machine, session, kind=commands.GRANT_LEASE, body=commands.grant_lease_body(7, 0))
    change(machine, RowOperation(PUT, b"queries q", parents=(lease_row(7),)), RowOperation(PUT, b"service/web a"))
    other = copy(machine)
    for one in (machine, other):
        change(one, RowOperation(DELETE, b"on node"))
    assert (list(machine.tables.rows), machine.leases) == ([b"service/web a"], {})
    assert digest_of(machine) == digest_of(other)


def test_a_table_that_loses_its_last_row_leaves_its_index_to_its_family() -> None:
    machine = KvStateMachine()
    change(machine, RowOperation(PUT, b"service/web a"), RowOperation(PUT, b"service/db a"))
    revision = change(machine, RowOperation(DELETE, b"service/web a")).revision
    change(machine, RowOperation(PUT, b"service/db b"))
    assert copy(machine).tables.index(b"service/web") == revision
    assert b"service/web" not in machine.tables.modified


def test_only_a_sequence_or_a_grant_can_accompany_the_rows() -> None:
    with pytest.raises(RemoteProtocolError, match="with a command of kind"):
        change(KvStateMachine(), kind=commands.CHANGE_ROWS)
