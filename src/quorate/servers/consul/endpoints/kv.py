"""``/v1/kv``: reads and writes of one key, or of all keys with a prefix.

A query for a prefix may also scan that prefix's deleted keys, so its cost grows with them.
"""

import json
from functools import partial
from urllib.parse import urlencode

from quorate.clients.kv.records import prefix_end
from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.acl.resolver import Authorizer, denied
from quorate.servers.consul.http.blocking_query import QueryResult
from quorate.servers.consul.http.body_cache import BodyCache
from quorate.servers.consul.http.parameters import has, number
from quorate.servers.consul.http.responses import JSON, headers, json_response, mark_filtered, respond_later
from quorate.servers.consul.kv.backend import KeyQuery, KvBackend
from quorate.servers.consul.kv.json import PUT_OPTIONS, items_body, key_name, known_lease_of, lease_of
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.commands import Condition, Write
from quorate.servers.kv.protocol.items import StoredItem
from quorate.servers.kv.protocol.results import Result
from quorate.servers.kv.store.mvcc import MvccStore

_RAW = (("X-Content-Type-Options", "nosniff"), ("Content-Security-Policy", "sandbox"))
"""The headers that keep a browser from running a raw value as a page."""
_PAGE_SIZE = 64
"""The number of keys after which a list with a separator skips the rest of a folder."""


class KvEndpoint:
    """The handler of ``/v1/kv/<key>``."""

    def __init__(self, backend: KvBackend) -> None:
        self._backend = backend
        self._bodies = BodyCache()

    def __call__(self, request: Request, rest: str) -> Response | Pending:
        """Handle GET, PUT or DELETE. Raises HttpError."""
        key = rest.encode()
        if len(key) > commands.KEY_MAX:
            raise HttpError(400, f"Key is too long: {len(key)} bytes, expected at most {commands.KEY_MAX}")
        if request.method == "GET":
            return self._get(request, key)
        if request.method == "PUT":
            return self._put(request, key)
        return self._delete(request, key)

    # ---- reads

    def _get(self, request: Request, key: bytes) -> Pending:
        authorizer: Authorizer = request.authorizer
        if has(request, "recurse") or has(request, "keys"):
            end = prefix_end(key) if key else b""
            keys_only = has(request, "keys")
            # Consul also accepts its original misspelling.
            separator = (request.argument("separator") or request.argument("seperator") or "").encode()
            empty = [False]
            read = partial(self._prefix, key, end, keys_only, separator, request, empty)
            return KeyQuery(self._backend, request, key, end, read, lambda: empty[0]).start()
        if not key:
            raise HttpError(400, "Missing key name")
        authorizer.require("key", key_name(key))
        raw = has(request, "raw")

        def reader() -> QueryResult:
            index, make = self._key(key, raw)
            # The token may lose its permissions while the query blocks.
            return index, lambda: make() if authorizer.allows("key", key_name(key)) else denied().response()

        return KeyQuery(self._backend, request, key, key + b"\0", reader).start()

    def _key(self, key: bytes, raw: bool) -> QueryResult:
        service = self._backend.service
        machine = service.machine
        item = machine.store.current.get(key)
        if item is None:
            index = max(machine.store.absent_since(key), 1)
            return index, lambda: Response(404, b"", headers=headers(index, service.leaderless_ms))
        if raw:
            return item.modified, lambda: Response(
                200, item.value, "text/plain", (*headers(item.modified, service.leaderless_ms), *_RAW)
            )
        return item.modified, lambda: Response(
            200, items_body([item], machine.leases), JSON, headers(item.modified, service.leaderless_ms)
        )

    def _prefix(
        self, start: bytes, end: bytes, keys_only: bool, separator: bytes, request: Request, empty: list[bool]
    ) -> QueryResult:
        """Read a prefix, and set ``empty[0]`` to whether it has no keys.

        As in Consul, if a prefix has no keys, its index advances whenever any key in the store changes. Spring
        Cloud Consul needs that: it watches its prefixes in turn, and most of them have no keys.
        """
        authorizer: Authorizer = request.authorizer
        # One check of the prefix avoids a check for each key.
        all_seen = authorizer.allows_prefix("key", key_name(start))
        service = self._backend.service
        store = service.machine.store
        if keys_only and separator and all_seen:
            items = _skipping_folders(store, start, end, separator)
        else:
            # If the ACLs hide all keys, fetch only one. That is enough to determine the index and the headers.
            limit = 0 if authorizer.allows_any("key") else 1
            items, _ = store.range(start, end, store.revision, limit)
        empty[0] = not items
        found = [item for item in items if all_seen or authorizer.allows("key", key_name(item.key))]
        total = len(items)
        index = store.last_change(start, end, 1) if items else store.last_change(b"", b"", 1)
        leaderless_ms = service.leaderless_ms

        def make() -> bytes:
            if keys_only:
                names = _keys([item.key for item in found], start, separator)
                return json.dumps(names, separators=(",", ":")).encode()
            return items_body(found, service.machine.leases)

        def respond() -> Response:
            # As in Consul, listing all keys of an empty store gives [], and a prefix without keys gives 404.
            if not found and not (keys_only and not start):
                return Response(404, b"", headers=headers(index, leaderless_ms))
            # Share the body with other clients only if ACLs have removed nothing from the list.
            cache_key = start.decode(), separator.decode(), str(keys_only)
            body = self._bodies.get(cache_key, index, make) if found and len(found) == total else make()
            return Response(200, body, JSON, headers(index, leaderless_ms))

        return index, lambda: mark_filtered(request, respond(), len(found) < total)

    # ---- writes

    def _put(self, request: Request, key: bytes) -> Pending:
        if not key:
            raise HttpError(400, "Missing key name")
        request.authorizer.require("key", key_name(key), write=True)
        _no_conflict(request, "cas", "acquire", "release")
        flags, cas = number(request, "flags") or 0, number(request, "cas")
        acquire, release = request.argument("acquire"), request.argument("release")
        session = acquire if acquire is not None else release
        if session is not None:
            if not session:
                raise HttpError(500, "missing session")
            if acquire is not None:
                write = Write(commands.ACQUIRE, key, request.body, lease=known_lease_of(session), flags=flags)
            else:
                write = Write(commands.RELEASE, key, request.body, lease=lease_of(session), flags=flags)
            return self._write(key, [], write, session)
        conditions = [] if cas is None else [Condition(commands.MODIFIED, key, cas)]
        write = Write(commands.PUT, key, request.body, flags=flags, options=PUT_OPTIONS)
        return self._write(key, conditions, write)

    def _delete(self, request: Request, key: bytes) -> Pending:
        _no_conflict(request, "recurse", "cas")
        if has(request, "recurse"):
            if not request.authorizer.allows_prefix("key", key_name(key), write=True):
                raise denied()
            return self._delete_tree(key)
        if not key:
            raise HttpError(400, "Missing key name")
        request.authorizer.require("key", key_name(key), write=True)
        cas = number(request, "cas")
        if cas is None:
            return self._write(key, [], Write(commands.DELETE, key))
        return self._write(key, [Condition(commands.ABSENT_OR_MODIFIED, key, cas)], Write(commands.DELETE, key))

    def _delete_tree(self, key: bytes) -> Pending:
        end = prefix_end(key) if key else b""
        body = commands.commit_body([], [Write(commands.DELETE_RANGE, key, end)])
        return respond_later(partial(self._backend.command, commands.COMMIT, body), lambda _: json_response(True))

    def _write(self, key: bytes, conditions: list[Condition], write: Write, session: str = "") -> Pending:
        def respond(result: Result) -> Response:
            if result.status == commands.NO_LEASE:
                raise HttpError(500, f'invalid session "{session}"')
            return json_response(result.status != commands.CONFLICT)

        body = commands.commit_body(conditions, [write])
        return respond_later(partial(self._backend.command, commands.COMMIT, body), respond)


def _no_conflict(request: Request, *names: str) -> None:
    """Raise HttpError if more than one of these parameters is present."""
    if sum(has(request, name) for name in names) > 1:
        raise HttpError(400, f"Conflicting flags: {urlencode(sorted(request.query))}")


def _skipping_folders(store: MvccStore, prefix: bytes, end: bytes, separator: bytes) -> list[StoredItem]:
    """Return the items with a prefix, but only the first few of each folder.

    The others are not needed, because ``_keys`` reduces all items of a folder to the folder's name.
    """
    items, following = store.range(prefix, end, store.revision, _PAGE_SIZE)
    while following:
        last = items[-1].key
        if (at := last.find(separator, len(prefix))) >= 0:
            following = max(following, prefix_end(last[: at + len(separator)]))
        page, following = store.range(following, end, store.revision, _PAGE_SIZE)
        items += page
    return items


def _keys(keys: list[bytes], prefix: bytes, separator: bytes) -> list[str]:
    """Return the distinct keys, each cut after the first ``separator`` that follows the prefix."""
    if separator:
        cut: list[bytes] = []
        for key in keys:
            at = key.find(separator, len(prefix))
            cut.append(key if at < 0 else key[: at + len(separator)])
        keys = list(dict.fromkeys(cut))
    return [key_name(key) for key in keys]
