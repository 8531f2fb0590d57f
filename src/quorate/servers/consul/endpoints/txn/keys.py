"""The key operations of ``/v1/txn``, which run in order and atomically.

The store receives a SEQUENCE with one commit per operation. The response lists each failed operation with its index.

A transaction without writes is a linearizable read. It is not written to the replicated log, because even clients
without any permissions may send one.
"""

import json
from base64 import b64decode
from collections import ChainMap
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

from quorate.clients.kv.records import prefix_end
from quorate.common.net.http.message import Pending, Response
from quorate.servers.consul.acl.resolver import DENIED, Authorizer
from quorate.servers.consul.http.responses import respond_later
from quorate.servers.consul.kv.backend import Callback, KvBackend, check_command
from quorate.servers.consul.kv.json import ID_SIZE, NO_ID, PUT_OPTIONS, item_json, key_name, lease_of, session_id
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.consul.protocol.go_json import Fields
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.commands import Condition, Read, Write
from quorate.servers.kv.protocol.items import StoredItem, StoredLease
from quorate.servers.kv.protocol.results import KeyConflict, Result
from quorate.servers.kv.store.state_machine import KvStateMachine

READS = frozenset(("get", "get-or-empty", "get-tree", "check-index", "check-session", "check-not-exists"))
VERBS = READS | {"set", "cas", "lock", "unlock", "delete", "delete-cas", "delete-tree"}
PARSE_FAILED = "Failed to parse body"
_FIELDS = frozenset(("verb", "key", "value", "flags", "index", "session", "namespace", "partition"))

Results = list[tuple[int, dict[str, Any]]]
"""The entries of the response's ``Results``, each with the position of its operation."""


class KeyOperation(NamedTuple):
    """A parsed operation. ``body`` is its encoded commit, and ``reads`` says whether that commit reads."""

    position: int
    verb: str
    key: bytes
    modified: int
    session: str
    body: bytes
    reads: bool

    @property
    def reads_only(self) -> bool:
        """Whether the operation cannot change a key."""
        return self.verb not in VERBS - READS


Execute = Callable[[bytes, Callback[Result]], None]
"""Runs the body of a SEQUENCE."""


def run(
    backend: KvBackend,
    authorizer: Authorizer,
    operations: list[KeyOperation],
    respond: Callable[[Results, list[dict[str, Any]]], Response],
    execute: Execute | None = None,
    ended: Mapping[int, StoredLease] = {},
) -> Response | Pending:
    """Run ``operations``, which must not be empty. Raises HttpError.

    ``respond`` builds the response from the results and errors. ``execute`` runs the key operations together with
    operations on the catalog, and adds the sessions that these may end to ``ended``, because results can name them.
    """
    missing = [
        {"OpIndex": operation.position, "What": "Must provide key"}
        for operation in operations
        if not operation.key and operation.verb != "delete-tree"
    ]
    forbidden = [
        {"OpIndex": operation.position, "What": DENIED[1]}
        for operation in operations
        if not _allowed(operation, authorizer)
    ]
    if missing or forbidden:
        return respond([], missing or forbidden)
    body = commands.sequence_body([operation.body for operation in operations])
    check_command(commands.SEQUENCE, body)
    service = backend.service

    def finished(result: Result) -> Response:
        if result.status == commands.TOO_LARGE:
            raise HttpError(413, commands.MESSAGES[result.status])
        if result.status == commands.CONFLICT:
            return respond([], _errors(operations, result, service.machine))
        leases = ChainMap(service.machine.leases, dict(ended))
        return respond(_results(operations, result, leases, authorizer), [])

    if execute is not None:
        return respond_later(partial(execute, body), finished)
    if all(operation.reads_only for operation in operations):
        return respond_later(partial(backend.read_sequence, body), finished)
    return respond_later(partial(backend.command, commands.SEQUENCE, body), finished)


def _allowed(operation: KeyOperation, authorizer: Authorizer) -> bool:
    """Return whether the ACLs allow the operation. A get always passes; unreadable keys are dropped from its result."""
    verb, key = operation.verb, key_name(operation.key)
    if verb == "delete-tree":
        return authorizer.allows_prefix("key", key, write=True)
    # As in Consul, check-not-exists requires write access to the key.
    changes = verb not in READS or verb == "check-not-exists"
    return (verb in READS and not verb.startswith("check-")) or authorizer.allows("key", key, write=changes)


def parse(position: int, fields: Fields, value_max: int) -> KeyOperation:
    """Parse an operation. ``value_max`` is the size limit of a value, in bytes. Raises HttpError."""
    fields.only(_FIELDS)
    verb, name, session = fields.text("Verb"), fields.text("Key"), fields.text("Session")
    key, lease = name.encode(), lease_of(session)
    index, flags = fields.unsigned("Index"), fields.unsigned("Flags")
    try:
        value = b64decode(fields.text("Value"), validate=True)
    except ValueError:
        raise HttpError(400, f"{PARSE_FAILED}: illegal base64 data in the value of key {json.dumps(name)}") from None
    if len(value) > value_max:
        raise HttpError(413, f"Value for key {json.dumps(name)} is too large ({len(value)} > {value_max} bytes)")
    conditions: list[Condition] = []
    writes: list[Write] = []
    reads: list[Read] = [(key, None)]
    if verb not in VERBS or (verb in ("lock", "unlock") and not session):
        # An impossible condition makes the operation fail, so that it is listed with the other failures.
        conditions = [Condition(commands.EXISTS, key), Condition(commands.ABSENT, key)]
    elif verb in ("set", "cas"):
        conditions = [Condition(commands.MODIFIED, key, index)] if verb == "cas" else []
        writes = [Write(commands.PUT, key, value, flags=flags, options=PUT_OPTIONS)]
    elif verb in ("lock", "unlock"):
        writes = [Write(commands.ACQUIRE if verb == "lock" else commands.RELEASE, key, value, lease=lease, flags=flags)]
    elif verb in ("get", "get-or-empty"):
        conditions = [Condition(commands.EXISTS, key)] if verb == "get" else []
    elif verb == "get-tree":
        reads = [(key, prefix_end(key) if key else b"")]
    elif verb == "check-index":
        conditions = [Condition(commands.EXISTS, key), Condition(commands.MODIFIED, key, index)]
    elif verb == "check-session":
        conditions = [Condition(commands.EXISTS, key), Condition(commands.HELD_BY, key, lease)]
    else:
        reads = []
        if verb == "check-not-exists":
            conditions = [Condition(commands.ABSENT, key)]
        elif verb == "delete-tree":
            writes = [Write(commands.DELETE_RANGE, key, prefix_end(key) if key else b"")]
        else:
            conditions = [Condition(commands.ABSENT_OR_MODIFIED, key, index)] if verb == "delete-cas" else []
            writes = [Write(commands.DELETE, key)]
    return KeyOperation(
        position, verb, key, index, session, commands.commit_body(conditions, writes, reads), bool(reads)
    )


_MISSING = {
    "get": 'key "{key}" doesn\'t exist',
    "check-index": 'failed to check index, key "{key}" doesn\'t exist',
    "check-session": 'failed to check session, key "{key}" doesn\'t exist',
}
_CONFLICT_TEXTS = {
    "cas": 'failed to set key "{key}", index is stale',
    "delete-cas": 'failed to delete key "{key}", index is stale',
    "lock": 'failed to lock key "{key}", lock is already held',
    "unlock": 'failed to unlock key "{key}", lock isn\'t held, or is held by another session',
    "check-index": 'failed index check for key "{key}", current modify index {modified} != {index}',
    "check-session": 'failed session check for key "{key}", current session "{holder}" != "{session}"',
    "check-not-exists": 'key "{key}" exists',
}


def _errors(operations: list[KeyOperation], result: Result, machine: KvStateMachine) -> list[dict[str, object]]:
    delayed, others = [], []
    for found in result.conflicts:
        operation = operations[found.part]
        if (
            operation.verb == "lock"
            and not found.holder
            and operation.key in machine.delays
            and lease_of(operation.session) in machine.leases
        ):
            what = f'failed to lock key "{operation.key.decode()}" due to lock delay'
            delayed.append({"OpIndex": operation.position, "What": what})
        else:
            others.append({"OpIndex": operation.position, "What": _error_text(operation, found, machine)})
    # Consul checks lock delays first, and reports nothing else if one applies.
    return delayed or others


def _error_text(operation: KeyOperation, found: KeyConflict, machine: KvStateMachine) -> str:
    verb, session = operation.verb, operation.session
    key = operation.key.decode()
    if verb not in VERBS:
        return f'unknown KV verb "{verb}"'
    if verb in _MISSING and not found.version:
        return _MISSING[verb].format(key=key)
    if verb in ("lock", "unlock") and not session:
        return "missing session"
    # A lock cannot conflict with its own session, unless an earlier operation has ended that session.
    if verb == "lock" and (lease_of(session) not in machine.leases or found.holder == lease_of(session)):
        return f'invalid session "{session}"' if len(session) == ID_SIZE else NO_ID
    lease = machine.leases.get(found.holder)
    return _CONFLICT_TEXTS[verb].format(
        key=key,
        modified=found.modified,
        index=operation.modified,
        session=session,
        holder="" if lease is None else session_id(lease),
    )


def _results(
    operations: list[KeyOperation], result: Result, leases: Mapping[int, StoredLease], authorizer: Authorizer
) -> Results:
    entries: Results = []
    reads = iter(result.items)
    for operation in operations:
        if operation.reads:
            items = next(reads)
            if not items and operation.verb == "get-or-empty":
                items = [StoredItem(operation.key, b"", 0, 0, 0)]
            entries += [
                (operation.position, {"KV": item_json(item, leases, value=operation.verb.startswith("get"))})
                for item in items
                if not authorizer.restricted or authorizer.allows("key", key_name(item.key))
            ]
    return entries
