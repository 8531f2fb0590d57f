"""Converts between ZooKeeper requests and replies and the history format of ``lab.checkers.zookeeper``."""

from collections.abc import Mapping
from typing import Any, Final

from lab.checkers.history import Completion
from quorate.clients.zookeeper import requests
from quorate.clients.zookeeper.requests import Reply, Request, Stat
from quorate.servers.zookeeper.protocol.constants import Event

EVENTS: Final[dict[int, str]] = {
    Event.CREATED: "created",
    Event.DELETED: "deleted",
    Event.DATA_CHANGED: "changed",
    Event.CHILDREN_CHANGED: "child",
}


def request(name: str, key: str | None, value: Mapping[str, Any]) -> Request:
    if name == "multi":
        return requests.multi([request(*operation) for operation in value["ops"]])
    if name == "close":
        return requests.CLOSE
    path = key or "/"
    if name == "create":
        kinds = {kind: value.get(kind, False) for kind in ("ephemeral", "sequential", "container")}
        return requests.create(path, value["data"].encode("latin-1"), **kinds, ttl_ms=value.get("ttl", 0))
    if name == "set":
        return requests.set_data(path, value["data"].encode("latin-1"), value["version"])
    if name == "delete":
        return requests.delete(path, value["version"])
    if name == "check":
        return requests.check(path, value["version"])
    if name == "sync":
        return requests.sync(path)
    if name == "add_watch":
        return requests.add_watch(path, value["recursive"])
    read = {"get": requests.get_data, "exists": requests.exists, "children": requests.get_children}[name]
    return read(path, value["watch"])


def completion(name: str, value: Mapping[str, Any], reply: Reply) -> tuple[Completion, dict[str, Any] | None]:
    """Return the outcome and the result of an operation."""
    if reply.unknown:
        return "unknown", None
    result: dict[str, Any] = {"zxid": reply.zxid}
    if name == "multi" and reply.value is not None:
        if reply.code:
            return "fail", {**result, "results": reply.value}
        parts = zip(value["ops"], reply.value, strict=True)
        return "ok", {**result, "results": [_result(part[0], found) for part, found in parts]}
    if reply.code:
        return "fail", {**result, "error": reply.code}
    return "ok", {**result, **_result(name, reply.value)}


def _result(name: str, value: Any) -> dict[str, Any]:
    if name == "create":
        return {"path": value}
    if name == "set" or name == "exists":
        return {"stat": value and stat_fields(value)}
    if name == "get":
        return {"data": value[0].decode("latin-1"), "stat": stat_fields(value[1])}
    if name == "children":
        return {"children": sorted(value[0]), "stat": stat_fields(value[1])}
    return {}


def stat_fields(stat: Stat) -> dict[str, int]:
    """Return the fields of a Stat, without its timestamps."""
    return {
        "czxid": stat.czxid,
        "mzxid": stat.mzxid,
        "pzxid": stat.pzxid,
        "version": stat.version,
        "cversion": stat.cversion,
        "aversion": stat.aversion,
        "ephemeralOwner": stat.ephemeral_owner,
        "dataLength": stat.data_length,
        "numChildren": stat.num_children,
    }
