"""The handler of ``PUT /v1/txn``.

Keys and the catalog are in two replicated stores, and a transaction commits in one of them. So it may have any
operations on keys and read the catalog, or have any operations on the catalog and none on keys. In the first case the
catalog is read just before the keys are, and a failed read prevents the commit.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from quorate.consul.acl.resolver import Authorizer
from quorate.consul.catalog.backend import CatalogBackend, write_error
from quorate.consul.catalog.read_barrier import respond_with
from quorate.consul.errors import HttpError
from quorate.consul.http.go_json import Fields, decode, of_kind
from quorate.consul.http.responses import json_response
from quorate.consul.kv import txn as kv_txn
from quorate.consul.kv.backend import KvBackend
from quorate.consul.kv.settings import SIZE_DEFAULT
from quorate.consul.txn import catalog as catalog_txn
from quorate.consul.txn.catalog import CatalogTxn
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.registry import Changes

PATH: Final = "/v1/txn"
OPERATIONS_MAX: Final = 128
"""The limit of newer Consul versions; 1.8 allows 64. Vault probes it with this many get-or-empty operations."""
_READ_ONLY: Final = {"Index": 0, "LastContact": 0, "KnownLeader": True, "ConsistencyLevel": ""}
"""The additional fields of Consul's response to a read-only transaction."""


class TxnEndpoint:
    """Runs transactions on a node that has the store, the catalog or both. ``value_max`` is in bytes."""

    def __init__(self, store: KvBackend | None, catalog: CatalogBackend | None, value_max: int = SIZE_DEFAULT) -> None:
        self._store = store
        self._catalog = catalog
        self._value_max = value_max

    def __call__(self, request: Request, rest: str) -> Response | Pending:
        """Run a transaction. Raises HttpError."""
        keys, records = self._parse(request.body)
        catalog, authorizer = self._catalog, request.authorizer
        write = next((operation for operation in records if operation.verb != "get"), None)
        if write is not None and keys:
            raise HttpError(
                400,
                f"operation {write.position} changes the catalog and operation {keys[0].position} is on a key, which "
                "cannot be atomic because they are in different stores: expected two transactions",
            )
        respond = partial(_response, write is None and all(operation.reads_only for operation in keys))

        def run_keys(done: kv_txn.Results, failed: list[dict[str, Any]]) -> Response | Pending:
            if self._store is None or not keys or failed:
                return respond(done, failed)
            return kv_txn.run(self._store, authorizer, keys, lambda results, errors: respond([*done, *results], errors))

        if catalog is None or not records:
            return run_keys([], [])
        return _run_on_catalog(catalog, authorizer, records, run_keys)

    def _parse(self, body: bytes) -> tuple[list[kv_txn.KeyOperation], list[catalog_txn.CatalogOperation]]:
        operations = decode(body, kv_txn.PARSE_FAILED, list)
        if len(operations) > OPERATIONS_MAX:
            raise HttpError(413, f"Transaction contains too many operations ({len(operations)} > {OPERATIONS_MAX})")
        keys: list[kv_txn.KeyOperation] = []
        records: list[catalog_txn.CatalogOperation] = []
        supported = [*(["KV"] if self._store else []), *(catalog_txn.KINDS if self._catalog else [])]
        for at, operation in enumerate(operations):
            where = f"{kv_txn.PARSE_FAILED}: operation {at}"
            parts = {name.lower(): part for name, part in of_kind(operation, where, dict).items() if part is not None}
            kinds = [kind for kind in supported if kind.lower() in parts]
            if len(kinds) < len(parts):
                raise HttpError(400, f"{where}: only {', '.join(supported)} operations are supported on this node")
            if len(kinds) > 1:
                raise HttpError(400, f"{where}: found {' and '.join(kinds)}, expected one of them")
            for kind in kinds:
                fields = Fields(of_kind(parts[kind.lower()], where, dict), kv_txn.PARSE_FAILED, f"{kind}TxnOp.{kind}")
                position = len(keys) + len(records)
                if kind == "KV":
                    keys.append(kv_txn.parse(position, fields, self._value_max))
                else:
                    records.append(catalog_txn.parse(position, kind, fields))
        return keys, records


def _run_on_catalog(
    backend: CatalogBackend,
    authorizer: Authorizer,
    operations: Sequence[catalog_txn.CatalogOperation],
    then: Callable[[kv_txn.Results, list[dict[str, Any]]], Response | Pending],
) -> Pending:
    """Run the operations. ``then`` receives their results and errors, and may raise HttpError."""
    pending, index = Pending(), 0
    txn: CatalogTxn

    def plan() -> Changes:
        nonlocal txn
        txn = CatalogTxn(backend, authorizer, operations)
        return txn.changes()

    def committed(zxid: int) -> None:
        nonlocal index
        index = zxid

    def done(error: str) -> None:
        if error:
            pending.respond(write_error(error).response())
            return
        deleted = [name for name, node in txn.nodes.items() if node is None and index]
        # The transaction has committed, whatever becomes of this.
        backend.registry.remove_orphans(
            deleted, lambda _: respond_with(pending, lambda: then(txn.results(index), txn.errors))
        )

    backend.registry.transact(plan, committed, done)
    return pending


def _response(reads_only: bool, results: kv_txn.Results, errors: Sequence[dict[str, Any]]) -> Response:
    ordered = [entry for _, entry in sorted(results, key=lambda result: result[0])]
    body = {"Results": None if errors else ordered, "Errors": errors or None, **(_READ_ONLY if reads_only else {})}
    response = json_response(body, status=409 if errors else 200)
    if reads_only:
        response.headers = (("X-Consul-KnownLeader", "true"), ("X-Consul-LastContact", "0"))
    return response
