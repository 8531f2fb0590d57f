"""Generates every kind of key-value command that a client can send. The same seed gives the same commands."""

import json
from random import Random

from quorate.servers.kv.protocol import commands, rows
from quorate.servers.kv.protocol.commands import (
    ACQUIRE,
    COMMIT,
    DELETE,
    DELETE_RANGE,
    FINISH,
    GRANT_LEASE,
    PREPARE,
    PUT,
    RELEASE,
    SEQUENCE,
    UNCHANGED,
    VALUE,
    Condition,
    Read,
    Write,
)
from quorate.servers.kv.protocol.items import StoredItem, pack_item

KEYS = (
    b"a",
    b"b",
    b"b/c",
    b"\xff",
    b"\0",
    "ü".encode(),
    b'"Value":null',
    b"quorate/txn/x",
    b"\xed\xa0\x80",
    b"k" * 4096,
)
"""The keys include invalid UTF-8 and text that breaks a careless JSON encoder."""
NUMBERS = (0, 1, 2, 3, 7, 1000, 1 << 31, 1 << 32, (1 << 63) - 1, 1 << 63, (1 << 63) + 5, (1 << 64) - 1)
METAS = (
    b"",
    b"\xff\xfe",
    b"{",
    b"[]",
    b"null",
    b"7",
    b"{}",
    b'{"ID":7}',
    b'{"ID":"x","Name":null,"Node":[],"Checks":{"a":1e999}}',
    b"[" * 4000,
    json.dumps({"ID": "00000000-0000-4000-8000-000000000005", "Name": "n", "Node": "m", "Checks": ["c"]}).encode(),
)
IDS = (b"t/1", b"t/2", b"\xff/\xff", b"u" * 128)
ROWS = (
    *(b"", b"nodes a", b"service/a b", b"service/a c", b"service x", b"on a", b"\xff", b"leases x", b"leases -1"),
    *(b"leases " + b"9" * 5000, *map(rows.lease_row, (0, 1, 2, 3, 1 << 63, 1 << 70))),
)
"""The names of rows and of their parents. They form cycles, and name leases that exist or cannot exist."""


def command(random: Random) -> bytes:
    """Return one complete command. The store may reject it, but must not fail."""
    kind, body = _kind_and_body(random)
    session = random.choice((0, 0, 0, 1, 2, *NUMBERS))
    data = commands.pack_command(kind, body, session, random.choice((1, 2, 3, *NUMBERS)), random.choice((0, 0, 1, 2)))
    if random.random() < 0.2:
        changed = bytearray(data)
        changed[random.randrange(commands.HEAD.size, len(data)) if body else 0] ^= 1 << random.randrange(8)
        return bytes(changed)
    return data


def _kind_and_body(random: Random) -> tuple[int, bytes]:
    number, id_ = random.choice(NUMBERS), random.choice(IDS)
    if random.random() < 0.5:
        return COMMIT, commit(random)
    bodies = [
        (commands.OPEN_SESSION, commands.open_session_body(number)),
        (commands.CLOSE_SESSIONS, commands.numbers_body([random.choice((1, 2, 3, number))])),
        (GRANT_LEASE, _grant(random)),
        (GRANT_LEASE, _grant(random)),
        (commands.REVOKE_LEASES, commands.numbers_body([random.choice((1, 2, 3, number)) for _ in range(2)])),
        (commands.COMPACT, commands.numbers_body([random.choice((1, 5, number))])),
        (commands.END_DELAYS, commands.keys_body([random.choice(KEYS)])),
        (SEQUENCE, commands.sequence_body([commit(random) for _ in range(random.randrange(4))])),
        (
            PREPARE,
            commands.prepare_body(id_, number, commit(random), random.random() < 0.3),
        ),
        (FINISH, commands.finish_body(id_, random.random() < 0.5, number)),
        (commands.TIDY, commands.tidy_body(id_[:2], number)),
        (commands.CHANGE_ROWS, _change_rows(random)),
        (commands.CHANGE_ROWS, _change_rows(random)),
        (commands.STAGE, commands.stage_body(random.choice((1, 2, number)), number, _staged(random))),
        (commands.RESTORE, commands.restore_body(random.choice((1, 2, number)), random.randrange(3), _names(random))),
        (random.randrange(256), random.randbytes(random.randrange(40))),
    ]
    return random.choice(bodies)


def restore(random: Random, revision: int) -> list[bytes]:
    """Return the commands of a whole restore at ``revision``. Single random commands rarely complete one."""
    session, stages = commands.SESSION_CHOSEN + revision, random.randint(1, 3)
    steps = [
        (commands.OPEN_SESSION, commands.open_session_body(600_000, session)),
        *[(commands.STAGE, commands.stage_body(session, revision, _staged(random))) for _ in range(stages)],
        (commands.RESTORE, commands.restore_body(session, stages, _names(random))),
    ]
    return [commands.pack_command(kind, body) for kind, body in steps]


def _names(random: Random) -> tuple[bytes, ...]:
    return tuple(random.choices(ROWS, k=random.choice((0, 0, 1, 2))))


def _change_rows(random: Random) -> bytes:
    kinds = (rows.EXPECT, rows.EXPECT_RENEWALS, rows.DELETE, rows.DELETE, rows.RENEW, rows.END_EARLY, *[rows.PUT] * 5)
    operations = [
        rows.RowOperation(kind, random.choice(ROWS), random.choice((0, *NUMBERS[:3])), random.choice(METAS), parents)
        for kind, parents in [(random.choice(kinds), _names(random)) for _ in range(random.randrange(5))]
    ]
    sequence = commands.sequence_body([commit(random) for _ in range(random.randrange(3))])
    inner = random.choice(((0, b""), (0, b""), (SEQUENCE, sequence), (GRANT_LEASE, _grant(random)), (COMMIT, b"")))
    return rows.change_rows_body(random.choice(NUMBERS), operations, *inner)


def _staged(random: Random) -> list[bytes]:
    def numbers(count: int) -> list[int]:
        return random.choices(NUMBERS, k=count)

    def record() -> bytes:
        version, created, modified, lease, flags, holder = numbers(6)
        lock_index = random.choice(NUMBERS[:8])
        item = StoredItem(random.choice(KEYS), b"v", version, created, modified, lease, flags, lock_index, holder)
        created, modified, created_ms, modified_ms, renewals = numbers(5)
        row = rows.Row(b"{}", _names(random), created, modified, created_ms, modified_ms, {b"": renewals})
        return random.choice(
            (
                commands.STAGED_ITEM + pack_item(item),
                commands.STAGED_LEASE + _grant(random),
                commands.STAGED_ROW + rows.pack_row(random.choice(ROWS), row),
            )
        )

    return [record() for _ in range(random.randrange(6))]


def _grant(random: Random) -> bytes:
    lease, ttl, delay = random.choice((0, *NUMBERS)), random.choice(NUMBERS), random.choice((0, 1, (1 << 32) - 1))
    return commands.grant_lease_body(lease, ttl, random.randrange(3), delay, random.choice(METAS))


def commit(random: Random) -> bytes:
    """Return the body of a COMMIT command."""

    def some() -> range:
        return range(random.choice((0, 0, 1, 1, 2)))

    def key() -> bytes:
        return random.choice(KEYS)

    def lease() -> int:
        return random.choice((1, 2, 3, *NUMBERS))

    conditions = []
    for _ in some():
        kind = random.randrange(1, 9)
        value = random.choice((b"", key())) if kind in (VALUE, UNCHANGED) else b""
        conditions.append(Condition(kind, key(), random.choice(NUMBERS), value))
    writes = []
    for _ in some():
        kind = random.choice((PUT, PUT, DELETE, DELETE_RANGE, ACQUIRE, RELEASE))
        value = random.choice((b"", key())) if kind == DELETE_RANGE else random.randbytes(random.choice((0, 1, 100)))
        flags, options = random.choice(NUMBERS), random.choice((0, 1, 2, 3, 255))
        held = lease() if kind in (ACQUIRE, RELEASE) or random.random() < 0.3 else 0
        writes.append(Write(kind, key(), value, lease=held, flags=flags, options=options))
    reads: list[Read] = [(random.choice((b"", key())), b"") if random.random() < 0.5 else (key(), None) for _ in some()]
    return commands.commit_body(conditions, writes, reads)
