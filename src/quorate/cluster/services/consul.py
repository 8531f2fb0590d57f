"""The service table entry for Consul's server agents. They also serve Eureka's API, and can bridge to Curator."""

import base64
import hashlib
import json
from collections.abc import Mapping, Sequence
from typing import Any

from quorate.cluster.services.table import (
    ADMIN,
    AUTHORITY,
    CERTIFICATE,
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

_FILE = "consul.json"
STATUS_PATH = "/quorate/v1/server"
"""The path on an agent's HTTP port that has its role and progress. It needs no token."""


def has_bridge(settings: Mapping[str, Mapping[str, str]]) -> bool:
    """Return whether the user's settings, which are grouped by service, ask for the bridge to Curator."""
    own = settings.get("consul", {})
    return any(key.startswith("zookeeper.") for key in own) and own.get("zookeeper.curator_path") != "off"


def _files(layout: MemberLayout) -> dict[str, str]:
    options, ports = layout.options, layout.ports
    values: dict[str, object] = {
        "server": True,
        "bootstrap_expect": len(layout.members),
        "node_name": f"node-{layout.number}",
        "data_dir": layout.path("data"),
        "bind_addr": HOST,
        "client_addr": options.bind,
        "retry_join": [f"{HOST}:{other['serf_lan']}" for other in layout.members if other != ports],
        "ports.dns": -1,
        **{f"ports.{name}": ports[name] for name in ("http", "serf_lan", "server")},
    }
    if not options.safeguards:
        values["eureka.safeguards"] = False
    if "eureka" in ports:
        values["eureka.listen"] = f"{options.bind}:{ports['eureka']}"
    if "zookeeper" in layout.started and has_bridge(options.settings):
        ensemble = layout.platform["zookeeper"]
        values["zookeeper.ensemble"] = ",".join(f"{options.local_host}:{other['client']}" for other in ensemble)
        if password := layout.security("zookeeper").password:
            values["zookeeper.credentials"] = f"sasl:{ADMIN}:{password}"
    values |= _security_settings(layout)
    values |= {key: _json_value(text) for key, text in options.settings.get("consul", {}).items()}
    return {**layout.tls_files("consul"), _FILE: json.dumps(_nested(values), indent=2) + "\n"}


def _security_settings(layout: MemberLayout) -> dict[str, object]:
    security = layout.security("consul")
    settings: dict[str, object] = {}
    if security.tls:
        settings |= {"ports.http": -1, "ports.https": layout.ports["http"]}
        files = {"cert_file": CERTIFICATE, "key_file": PRIVATE_KEY, "ca_file": AUTHORITY}
        settings |= {f"tls.https.{key}": layout.path(file) for key, file in files.items()}
        settings["tls.https.verify_incoming"] = security.mutual
    if security.password:
        settings |= {"acl.enabled": True, "acl.default_policy": "deny"}
        settings |= {f"acl.tokens.{name}": security.password for name in ("initial_management", "agent")}
    if settings:
        # Encrypt the two ports that agents use between themselves, which would otherwise bypass TLS and ACLs. The key
        # is derived from the password and the private key.
        secrets = f"{security.password} {layout.tls_files('consul').get(PRIVATE_KEY, '')}"
        key = base64.b64encode(hashlib.sha256(secrets.encode()).digest()).decode()
        settings |= {"encrypt": key, "disable_keyring_file": True}
    return settings


def _json_value(text: str) -> object:
    """Return the value of ``text`` if it is JSON, and otherwise ``text``."""
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        return text


def _nested(values: Mapping[str, object]) -> dict[str, Any]:
    """Turn dotted keys into nested dicts. If two keys conflict, the later one wins."""
    root: dict[str, Any] = {}
    for key, value in values.items():
        *names, last = key.split(".")
        block = root
        for name in names:
            if not isinstance(block.get(name), dict):
                block[name] = {}
            block = block[name]
        block[last] = value
    return root


def _report(responses: Sequence[bytes]) -> Any:
    return json.loads(responses[0].partition(b"\r\n\r\n")[2])


def _status(responses: Sequence[bytes]) -> tuple[str, ...] | None:
    try:
        found = _report(responses)
        role = "" if Health.of(found["health"]).problem else str(found["role"])
        return role, str(found["node"]), str(found.get("applied", "-")), str(found["build"])
    except ValueError, KeyError, TypeError:
        return None


def _progress(address: Address, responses: Sequence[bytes]) -> Progress:
    from quorate.servers.consensus.paxos.messages import round_of

    found = _report(responses)
    return Progress([round_of(found["ballot"])], {"log": int(found["applied"])})


SERVICE = Service(
    name="consul",
    command=("quorate", "consul", "agent", "-config-file"),
    log_levels={"warning": "warn"},
    file=_FILE,
    files=_files,
    ports={"http": 60, "serf_lan": 65, "server": 55},
    endpoints={"consul": "http", "eureka": "http"},
    page=lambda ports: f"http://{HOST}:{ports['http']}/",
    columns=("node", "applied", "build"),
    probes=(StatusProbe(f"GET {STATUS_PATH} HTTP/1.0\r\n\r\n".encode(), until_closed, 8500),),
    status=_status,
    health=lambda responses: Health.of(_report(responses)["health"]),
    managed=r"server|bootstrap(_expect)?|node_(name|id)|data_dir|(bind|client|advertise)_addr|(start|retry)_join"
    r"|ports(\.(https?|serf_lan|server))?|addresses(\.https?)?|zookeeper(\.ensemble)?|eureka(\.listen)?",
    credentials=lambda layout: layout.credentials("consul", token=layout.security("consul").password),
    measure=LagMeasure("entries", _progress),
)
