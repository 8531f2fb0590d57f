"""The service table entry for the key-value store."""

import json
import os
from collections.abc import Mapping, Sequence
from struct import Struct

from quorate.cluster.services.table import (
    AUTHORITY,
    CERTIFICATE,
    HEADER,
    HOST,
    PRIVATE_KEY,
    Address,
    LagMeasure,
    MemberLayout,
    Progress,
    Service,
    StatusProbe,
    until_closed,
)
from quorate.common.health import Health

_FILE = "node.toml"
_PATH = "/quorate/v1/status"
_LENGTH = Struct(">I")
_STATUS = bytes((0, 0, 0, 5, 0, 0, 0, 1, 9))
"""An encoded STATUS request. Importing ``kv.protocol.wire`` would slow the command down."""
_HEAD = 9
_TABLES = ("node", "tls")
"""The top-level tables other than ``[kv]``. A ``--set`` key that names none of them goes into ``[kv]``."""


def _files(layout: MemberLayout) -> dict[str, str]:
    options = layout.options
    values: dict[str, object] = {
        "node.id": layout.number,
        "node.data_dir": "data",
        "kv.cluster": "up",
        "kv.cluster_key": os.path.relpath(layout.key, layout.folder),
    }
    if options.bind != options.host:
        values["kv.listen.client"] = f"{options.bind}:{layout.ports['client']}"
    values |= _security_settings(layout)
    texts = {key: json.dumps(value, ensure_ascii=False) for key, value in values.items()}
    for key, value in options.settings.get("kv", {}).items():
        texts[key if "." in key and key.partition(".")[0] in _TABLES else f"kv.{key}"] = _toml_value(value)
    tables: dict[str, list[str]] = {}
    for key, text in texts.items():
        table, _, name = key.rpartition(".")
        tables.setdefault(table, ["", f"[{table}]"]).append(f"{name} = {text}")
    lines = [HEADER, *(line for table in tables.values() for line in table)]
    for number, ports in enumerate(layout.members, 1):
        lines += [
            "",
            "[[kv.members]]",
            f"id = {number}",
            f'peer = "{HOST}:{ports["peer"]}"',
            f'client = "{options.host}:{ports["client"]}"',
            f'http = "{HOST}:{ports["http"]}"',
        ]
    return {**layout.tls_files("kv"), _FILE: "\n".join(lines) + "\n"}


def _security_settings(layout: MemberLayout) -> dict[str, str]:
    security = layout.security("kv")
    settings: dict[str, str] = {}
    if security.tls:
        settings |= {"tls.certificate": CERTIFICATE, "tls.key": PRIVATE_KEY, "tls.authority": AUTHORITY}
        settings["tls.client_certificates"] = "required" if security.mutual else "none"
    return settings


def _toml_value(text: str) -> str:
    """Return ``text`` if it is a TOML value, and otherwise a TOML string that contains it."""
    import tomllib

    try:
        tomllib.loads(f"value = {text}")
    except tomllib.TOMLDecodeError:
        return json.dumps(text, ensure_ascii=False)
    return text


def _page(ports: Mapping[str, int]) -> str:
    return f"http://{HOST}:{ports['http']}{_PATH}"


def _is_complete(response: bytes) -> bool:
    return len(response) >= _HEAD and len(response) >= _LENGTH.size + _LENGTH.unpack_from(response)[0]


def _status_text(responses: Sequence[bytes]) -> bytes:
    """Return the status JSON from the native port, or otherwise from the HTTP port."""
    own, http = responses
    return own[_HEAD:] if _is_complete(own) else http.partition(b"\r\n\r\n")[2]


def _status(responses: Sequence[bytes]) -> tuple[str, ...] | None:
    try:
        found = json.loads(_status_text(responses))
        role = "" if Health.of(found["health"]).problem else "leader" if found["leading"] else "follower"
        return role, str(found["applied"]), str(found.get("build", "-"))
    except ValueError, KeyError, TypeError:
        return None


def _advertised(responses: Sequence[bytes]) -> str:
    found = json.loads(_status_text(responses))
    return next((member.get("client", "") for member in found["members"] if member["id"] == found["id"]), "")


def _progress(address: Address, responses: Sequence[bytes]) -> Progress:
    from quorate.servers.consensus.paxos.messages import round_of

    found = json.loads(_status_text(responses))
    return Progress([round_of(found["ballot"])], {"log": int(found["applied"])})


SERVICE = Service(
    name="kv",
    command=("quorate", "serve"),
    file=_FILE,
    files=_files,
    ports={"client": 40, "peer": 50, "http": 45},
    endpoints={"kv": "client"},
    page=_page,
    columns=("applied", "build"),
    probes=(
        StatusProbe(_STATUS, _is_complete, 7002),
        StatusProbe(f"GET {_PATH} HTTP/1.0\r\n\r\n".encode(), until_closed, 8500),
    ),
    status=_status,
    health=lambda responses: Health.of(json.loads(_status_text(responses))["health"]),
    advertised=_advertised,
    managed=r"node\.(id|data_dir)|cluster(_key)?|(members|listen)(\..*)?",
    credentials=lambda layout: layout.credentials("kv"),
    measure=LagMeasure("entries", _progress),
)
