"""A node's file as a whole: which services it names, and the settings of each."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from quorate.cluster.services import SERVICES
from quorate.common import toml
from quorate.common.toml import Table
from quorate.consul.acl.access import OPEN, Access
from quorate.consul.acl.access import load as load_access
from quorate.errors import ConfigError
from quorate.kv import config as kv_config
from quorate.kv.config import KvConfig, TlsConfig
from quorate.registry import config as registry_config
from quorate.registry.config import RegistryConfig, addresses


class NodeConfig(NamedTuple):
    sid: int
    kv: KvConfig | None
    registry: RegistryConfig | None
    tls: TlsConfig | None
    access: Access = OPEN
    hosts: Sequence[str] = ()
    """Names by which clients reach the node over HTTP."""


def load(file: str) -> NodeConfig:
    """Raises ConfigError, which names the file and the key."""
    top = toml.read(file)
    page = _page(top)
    hosts = top.table("node").texts("hosts", [])
    access = load_access(top.table("acl")) if top.has("acl") else OPEN
    if top.has("kv") or not top.has("registry"):
        kv = kv_config.load(file)
        address = kv.myself.addresses["http"]
        registry = registry_config.load(top.table("registry"), kv.sid, address) if top.has("registry") else None
        return NodeConfig(kv.sid, kv, registry and registry._replace(page=page), kv.tls, access, hosts)
    node = top.table("node")
    sid = node.number("id", 1, 0xFFFF)
    node.has("hosts")
    if node.has("data_dir"):
        raise ConfigError("node.data_dir: the registry keeps everything on its ensemble, and nothing here", file)
    node.nothing_else()
    tls = kv_config.load_tls(top.table("tls")) if top.has("tls") else None
    registry = registry_config.load(top.table("registry"), sid)._replace(page=page)
    top.nothing_else()
    return NodeConfig(sid, None, registry, tls, access, hosts)


def _page(top: Table) -> Mapping[str, Sequence[tuple[str, int]]]:
    """The table ``[page]``: the addresses of the members that the registry's page shows, by service."""
    if not top.has("page"):
        return {}
    table = top.table("page")
    found = {name: addresses(table, name) for name in SERVICES if table.has(name)}
    table.nothing_else()
    return found
