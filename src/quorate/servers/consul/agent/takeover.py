"""Reads the registrations in the data directory of a Consul agent, so that they survive a switch to Quorate.

Consul keeps one JSON file for each service in ``services/``, each check in ``checks/`` and each TTL check's last
heartbeat in ``checks/state/``. They are read at the first start and never changed, so Consul can be started again.
"""

import json
import logging
from collections.abc import Callable, Iterator
from typing import Any, Final

from quorate.common.disk import Disk
from quorate.servers.consul.catalog.definitions import decode_definition, parse_agent_check, parse_service
from quorate.servers.consul.catalog.json import NODE_MAINTENANCE, SERVICE_MAINTENANCE
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.consul.protocol.go_json import Fields
from quorate.servers.registry.state.records import CRITICAL, Check, to_fields

log = logging.getLogger(__name__)

_TOKENS: Final = "acl-tokens.json"
_TOKEN_NAMES: Final = {"default": "default_token", "agent": "agent_token", "agent_master": "agent_recovery_token"}
_NOT_FILES: Final = ("state", "configs")

_Entries = Iterator[tuple[str, Any]]


def read_consul_data(disk: Disk) -> dict[str, Any]:
    """Return the journal's entries for Consul's files. An unusable file is logged and skipped, as Consul does.

    Raises StorageError if a file cannot be read.
    """
    readers: list[tuple[str, Callable[[Any], _Entries]]] = [
        (f"{folder}/{name}", read)
        for folder, read in (("services", _service), ("checks", _check), ("checks/state", _heartbeat))
        for name in disk.list(folder)
        if name not in _NOT_FILES and not name.endswith("tmp")
    ]
    if disk.exists(_TOKENS):
        readers.append((_TOKENS, _tokens))
    entries: dict[str, Any] = {}
    for path, read in readers:
        try:
            entries.update(read(json.loads(disk.read(path))))
        except (HttpError, ValueError, LookupError, TypeError, AttributeError) as error:
            log.error("data_dir: %s is not taken over from Consul: %s", path, error)
    if entries:
        log.info("data_dir: %d records are taken over from Consul's files", len(entries))
    return entries


def _fields(stored: dict[str, Any], without: tuple[str, ...], **renamed: str) -> Fields:
    kept = {name: value for name, value in stored.items() if value and name not in without}
    return decode_definition(json.dumps(kept | renamed).encode())


def _service(stored: Any) -> _Entries:
    service = stored["Service"]
    unused = ("Service", "CreateIndex", "ModifyIndex", *(() if service.get("Kind") else ("Proxy",)))
    instance = parse_service(_fields(service, unused, Name=service["Service"]))
    yield f"service/{instance.id}", {"record": to_fields(instance), "token": stored["Token"]}


def _check(stored: Any) -> _Entries:
    shown = stored["Check"]
    id_, name, notes, service = shown["CheckID"], shown["Name"], shown["Notes"], shown["ServiceID"]
    if id_.startswith(SERVICE_MAINTENANCE):
        yield f"maintenance/{service}", {"reason": notes}
        return
    if id_ == NODE_MAINTENANCE:
        check = Check(id_, name, CRITICAL, notes=notes, definition={"type": "maintenance"})
    else:
        fields = _fields(stored["ChkType"], ("CheckID", "Status"), ID=id_, Name=name, Notes=notes)
        try:
            check, _ = parse_agent_check(fields)
        except HttpError as error:
            # Keep the check as critical. Without the check, the service would count as healthy.
            log.error("check %r of Consul's data_dir cannot run, and stays critical: %s", id_, error)
            check = Check(id_, name, CRITICAL, notes=str(error))
    yield f"check/{id_}", {"record": to_fields(check), "service": service, "token": stored["Token"]}


def _heartbeat(stored: Any) -> _Entries:
    entry = {"status": stored["Status"], "output": stored["Output"], "expires": stored["Expires"] * 1000}
    yield f"ttl/{stored['CheckID']}", entry


def _tokens(stored: Any) -> _Entries:
    for name, setting in _TOKEN_NAMES.items():
        if stored.get(name):
            yield f"token/{setting}", stored[name]
