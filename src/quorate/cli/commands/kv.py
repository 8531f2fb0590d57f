"""``quorate kv``: reads and writes the key-value store.

Values are bytes. ``cli.output`` describes how they are shown.
"""

import argparse
import os
import sys
from collections.abc import Iterable
from typing import Any

from quorate.cli import output, running_cluster, tls
from quorate.cli.connection import read_input
from quorate.clients.kv import records
from quorate.clients.kv.errors import ConflictError
from quorate.clients.kv.records import Event, Item
from quorate.clients.kv.sync import Client
from quorate.common import user_files
from quorate.errors import QuorateError, UsageError
from quorate.servers.kv.protocol.commands import Condition, Write

ENVIRONMENT = "QUORATE_KV"

_TXN_HELP = """a JSON document: {"if": [{"key": …, "version"|"revision"|"exists"|"value": …}, …],
"then": [{"put": key, "value": …}, {"delete": key},
{"delete_prefix": prefix}, …]}; - for standard input"""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    common = argparse.ArgumentParser(add_help=False)
    running_cluster.add_target_arguments(common, "member addresses", "kv", ENVIRONMENT, "operation")
    output.add_argument(common)
    tls.add_arguments(common)
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)
    get = actions.add_parser("get", parents=[common], help="print a key's value; status 1 if there is no such key")
    get.add_argument("key", metavar="KEY")
    get.add_argument("--revision", type=int, default=0, help="read at this revision of the store")
    get.add_argument(
        "--staleness", type=float, default=0.0, metavar="SECONDS", help="maximum staleness of the result (default: 0)"
    )
    change = actions.add_parser("set", parents=[common], help="set a key and print its new version")
    change.add_argument("key", metavar="KEY")
    change.add_argument("value", metavar="VALUE", help="the value, or - to read it from standard input")
    delete = actions.add_parser("delete", parents=[common], help="delete a key; status 1 if there is no such key")
    delete.add_argument("key", metavar="KEY")
    for sub in (change, delete):
        sub.add_argument(
            "--revision",
            type=int,
            help="only if the key is unchanged since it had this mod_revision in `get --json` (0: does not exist)",
        )
        sub.add_argument(
            "--version",
            type=int,
            dest="expected",
            help="only if the key has this version, which starts at 1 again after a deletion (0: does not exist)",
        )
    listing = actions.add_parser(
        "list", parents=[common], help="print the keys that begin with a prefix, and their values"
    )
    listing.add_argument("prefix", metavar="PREFIX", nargs="?", default="")
    listing.add_argument("--limit", type=int, default=0, help="maximum number of keys (default: all)")
    listing.add_argument("--keys", action="store_true", help="print only the keys")
    listing.add_argument("--revision", type=int, default=0, help="read at this revision of the store")
    watch = actions.add_parser("watch", parents=[common], help="print changes as they happen, until interrupted")
    watch.add_argument("prefix", metavar="PREFIX", nargs="?", default="")
    watch.add_argument("--after", type=int, help="start after this revision (default: now)")
    watch.add_argument("-n", "--count", type=int, metavar="N", default=0, help="exit after this many changes")
    compact = actions.add_parser(
        "compact",
        parents=[common],
        help="discard the history before a revision, and print the oldest retained revision",
    )
    compact.add_argument("revision", metavar="REVISION", type=int)
    txn = actions.add_parser("txn", parents=[common], help="write several keys atomically, if conditions hold")
    txn.add_argument("file", metavar="FILE", help=_TXN_HELP)


def run(arguments: argparse.Namespace) -> int:
    """Run the action, and return 0. Raises UsageError or QuorateError."""
    address, credentials = running_cluster.target(arguments, "kv", ENVIRONMENT)
    with Client(address, timeout=arguments.timeout, tls=tls.context(arguments, credentials)) as client:
        try:
            _ACTIONS[arguments.action](client, arguments)
        except ConflictError as error:
            if arguments.json:
                output.print_json(
                    {
                        "conflicts": [
                            {
                                **output.bytes_fields("key", found.key),
                                "version": found.version,
                                "revision": found.modified,
                            }
                            for found in error.conflicts
                        ]
                    }
                )
            raise
    return 0


def _get(client: Client, arguments: argparse.Namespace) -> None:
    item = client.get(arguments.key, revision=arguments.revision, staleness=arguments.staleness)
    if item is None:
        raise QuorateError(f"there is no key {arguments.key}")
    if arguments.json:
        output.print_json(_shown(item))
    else:
        output.print_value(item.value)


def _set(client: Client, arguments: argparse.Namespace) -> None:
    value = sys.stdin.buffer.read() if arguments.value == "-" else os.fsencode(arguments.value)
    version = client.put(arguments.key, value, version=arguments.expected, revision=arguments.revision)
    output.print_result(arguments, version, {**_key_fields(arguments.key), "version": version})


def _delete(client: Client, arguments: argparse.Namespace) -> None:
    if not client.delete(arguments.key, version=arguments.expected, revision=arguments.revision):
        raise QuorateError(f"there is no key {arguments.key}")
    output.print_result(arguments, None, {**_key_fields(arguments.key), "deleted": True})


def _compact(client: Client, arguments: argparse.Namespace) -> None:
    oldest = client.compact(arguments.revision)
    output.print_result(arguments, oldest, {"revision": oldest})


def _list(client: Client, arguments: argparse.Namespace) -> None:
    options = {"limit": arguments.limit, "keys_only": arguments.keys, "revision": arguments.revision}
    for item in client.list(arguments.prefix, **options):
        if arguments.json:
            output.print_json(_shown(item))
        elif arguments.keys:
            output.print_line(item.key)
        else:
            output.print_line(item.key, item.value)


def _watch(client: Client, arguments: argparse.Namespace) -> None:
    for number, event in enumerate(client.watch(arguments.prefix, after=arguments.after), 1):
        if arguments.json:
            output.print_json(_change(event))
        elif event.item is None:
            output.print_line(event.revision, event.key, "deleted")
        else:
            output.print_line(event.revision, event.key, f"version {event.item.version}", event.item.value)
        sys.stdout.flush()
        if number == arguments.count:
            break


def _txn(client: Client, arguments: argparse.Namespace) -> None:
    name = "standard input" if arguments.file == "-" else arguments.file
    document = user_files.parse_json(read_input(arguments.file, user_files.SETTINGS_BYTES), name)
    if not isinstance(document, dict) or not set(document) <= {"if", "then"}:
        raise UsageError(f'{name}: expected an object with "if" and "then"')
    conditions = [_condition(clause, f"{name}: if[{at}]") for at, clause in _clauses(document, "if", name)]
    writes = [_write(clause, f"{name}: then[{at}]") for at, clause in _clauses(document, "then", name)]
    done = client.commit(conditions, writes)
    if arguments.json:
        output.print_json({"revision": done.revision, "versions": done.versions})
    else:
        output.print_line(f"committed at revision {done.revision}")


def _clauses(document: dict[str, Any], name: str, where: str) -> Iterable[tuple[int, dict[str, Any]]]:
    clauses = document.get(name, [])
    if not isinstance(clauses, list) or not all(isinstance(clause, dict) for clause in clauses):
        raise UsageError(f'{where}: "{name}" must be a list of objects')
    return enumerate(clauses)


def _condition(clause: dict[str, Any], where: str) -> Condition:
    key = clause.get("key")
    rest = sorted(set(clause) - {"key"})
    if not isinstance(key, str) or len(rest) != 1:
        raise UsageError(f'{where}: expected a "key" and one of version, revision, exists, value')
    value = clause[rest[0]]
    if rest == ["version"] and type(value) is int and value >= 0:
        return records.version_is(key, value)
    if rest == ["revision"] and type(value) is int and value >= 0:
        return records.modified_at(key, value)
    if rest == ["exists"] and isinstance(value, bool):
        return records.exists(key) if value else records.absent(key)
    if rest == ["value"] and isinstance(value, str):
        return records.value_is(key, value.encode())
    raise UsageError(f"{where}: {rest[0]}: invalid condition or value {value!r}")


def _write(clause: dict[str, Any], where: str) -> Write:
    if set(clause) == {"put", "value"} and isinstance(clause["put"], str) and isinstance(clause["value"], str):
        return records.put(clause["put"], clause["value"].encode())
    if set(clause) == {"delete"} and isinstance(clause["delete"], str):
        return records.delete(clause["delete"])
    if set(clause) == {"delete_prefix"} and isinstance(clause["delete_prefix"], str):
        return records.delete_prefix(clause["delete_prefix"])
    raise UsageError(
        f'{where}: expected {{"put": key, "value": text}}, {{"delete": key}} or {{"delete_prefix": prefix}}'
    )


def _key_fields(key: str) -> dict[str, str | None]:
    return output.bytes_fields("key", key.encode("utf-8", "surrogateescape"))


def _shown(item: Item) -> dict[str, Any]:
    return {
        **_key_fields(item.key),
        **output.bytes_fields("value", item.value),
        "version": item.version,
        "create_revision": item.created,
        "mod_revision": item.modified,
        "lease": item.lease or None,
    }


def _change(event: Event) -> dict[str, Any]:
    return {
        "revision": event.revision,
        **_key_fields(event.key),
        "item": None if event.item is None else _shown(event.item),
    }


_ACTIONS = {
    "get": _get,
    "set": _set,
    "delete": _delete,
    "list": _list,
    "watch": _watch,
    "txn": _txn,
    "compact": _compact,
}
