"""The handler of ``PUT /v1/txn``. Its operations on keys and on the catalog are one entry in the log."""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.acl.resolver import Authorizer
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.endpoints.txn import catalog as catalog_txn
from quorate.servers.consul.endpoints.txn import keys as kv_txn
from quorate.servers.consul.endpoints.txn.catalog import CatalogTxn
from quorate.servers.consul.http.responses import json_response, respond_later
from quorate.servers.consul.http.router import after_barrier
from quorate.servers.consul.kv.backend import Callback, KvBackend
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.consul.protocol.go_json import Fields, decode, of_kind
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.items import StoredLease
from quorate.servers.kv.protocol.results import Result
from quorate.servers.registry.registry import Transaction

PATH: Final = "/v1/txn"
OPERATIONS_MAX: Final = 128
"""The limit of newer Consul versions; 1.8 allows 64. Vault probes it with this many get-or-empty operations."""
_READ_ONLY: Final = {"Index": 0, "LastContact": 0, "KnownLeader": True, "ConsistencyLevel": ""}
"""The additional fields of Consul's response to a read-only transaction."""


class TxnEndpoint:
    """Runs transactions on the store and on the catalog. ``value_max`` is in bytes."""

    def __init__(self, store: KvBackend, catalog: CatalogBackend, value_max: int) -> None:
        self._store = store
        self._catalog = catalog
        self._value_max = value_max

    def __call__(self, request: Request, rest: str) -> Response | Pending:
        """Run a transaction. Raises HttpError."""
        keys, records = self._parse(request.body)
        store, catalog, authorizer = self._store, self._catalog, request.authorizer
        reads_only = all(one.verb == "get" for one in records) and all(one.reads_only for one in keys)
        respond = partial(_response, reads_only)
        if not records:
            return kv_txn.run(store, authorizer, keys, respond) if keys else respond([], [])

        def with_catalog(results: kv_txn.Results, errors: list[dict[str, Any]]) -> Response:
            txn = CatalogTxn(catalog, authorizer, records)
            return respond([*txn.results(0), *results], [*txn.errors, *errors])

        def run() -> Response | Pending:
            if not reads_only:
                return _Write(catalog, authorizer, records, keys).run(store)
            # The catalog and the keys are read in the same iteration of the event loop.
            return kv_txn.run(store, authorizer, keys, with_catalog) if keys else with_catalog([], [])

        return run() if request.barrier else after_barrier(store.service.barrier.wait, run)

    def _parse(self, body: bytes) -> tuple[list[kv_txn.KeyOperation], list[catalog_txn.CatalogOperation]]:
        operations = decode(body, kv_txn.PARSE_FAILED, list)
        if len(operations) > OPERATIONS_MAX:
            raise HttpError(413, f"Transaction contains too many operations ({len(operations)} > {OPERATIONS_MAX})")
        keys: list[kv_txn.KeyOperation] = []
        records: list[catalog_txn.CatalogOperation] = []
        supported = ["KV", *catalog_txn.KINDS]
        for at, operation in enumerate(operations):
            where = f"{kv_txn.PARSE_FAILED}: operation {at}"
            by_kind = {
                name.lower(): content
                for name, content in of_kind(operation, where, dict).items()
                if content is not None
            }
            kinds = [kind for kind in supported if kind.lower() in by_kind]
            if len(kinds) < len(by_kind):
                raise HttpError(400, f"{where}: only {', '.join(supported)} operations are supported")
            if len(kinds) > 1:
                raise HttpError(400, f"{where}: found {' and '.join(kinds)}, expected one of them")
            for kind in kinds:
                fields = Fields(of_kind(by_kind[kind.lower()], where, dict), kv_txn.PARSE_FAILED, f"{kind}TxnOp.{kind}")
                position = len(keys) + len(records)
                if kind == "KV":
                    keys.append(kv_txn.parse(position, fields, self._value_max))
                else:
                    records.append(catalog_txn.parse(position, kind, fields))
        return keys, records


class _Write:
    """A transaction that has operations on the catalog, and writes something."""

    def __init__(
        self,
        backend: CatalogBackend,
        authorizer: Authorizer,
        operations: Sequence[catalog_txn.CatalogOperation],
        keys: list[kv_txn.KeyOperation],
    ) -> None:
        self._backend = backend
        self._authorizer = authorizer
        self._operations = operations
        self._keys = keys
        self._txn: CatalogTxn | None = None
        self._ended: dict[int, StoredLease] = {}
        self._revision = 0

    def run(self, store: KvBackend) -> Response | Pending:
        if self._keys:
            return kv_txn.run(store, self._authorizer, self._keys, self._respond, self._commit, self._ended)
        return respond_later(partial(self._commit, b""), lambda _: self._respond([], []))

    def _commit(self, sequence: bytes, callback: Callback[Result]) -> None:
        attempt: Transaction

        def plan(transaction: Transaction) -> None:
            nonlocal attempt
            attempt, self._txn = transaction, CatalogTxn(self._backend, self._authorizer, self._operations)
            if not self._txn.errors:
                self._txn.write_to(transaction, [key.position for key in self._keys])
                self._ended.update(self._txn.affected_sessions())
                transaction.command = commands.SEQUENCE if sequence else 0, sequence

        def done(error: str | None) -> None:
            result = attempt.result or Result(commands.OK, 0)
            self._revision = result.revision
            if error:
                callback(HttpError(500, error))
            else:
                # If the catalog's operations have failed, those on keys have not run, and have no results.
                callback(result if attempt.result else Result(commands.CONFLICT, 0))

        self._backend.registry.transact(plan, done)

    def _respond(self, results: kv_txn.Results, errors: list[dict[str, Any]]) -> Response:
        if self._txn is None or errors or self._txn.errors:
            return _response(False, [], errors if self._txn is None else [*self._txn.errors, *errors])
        return _response(False, [*self._txn.results(self._revision), *results], [])


def _response(reads_only: bool, results: kv_txn.Results, errors: Sequence[dict[str, Any]]) -> Response:
    ordered = [entry for _, entry in sorted(results, key=lambda result: result[0])]
    errors = sorted(errors, key=lambda error: error["OpIndex"])
    body = {"Results": None if errors else ordered, "Errors": errors or None, **(_READ_ONLY if reads_only else {})}
    response = json_response(body, status=409 if errors else 200)
    if reads_only:
        response.headers = (("X-Consul-KnownLeader", "true"), ("X-Consul-LastContact", "0"))
    return response
