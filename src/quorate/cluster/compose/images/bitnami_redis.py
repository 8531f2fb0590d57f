"""The variables of Bitnami's images of Redis, Valkey and their sentinels. Source: the images' README files."""

from collections.abc import Iterator, Mapping
from typing import Final

from quorate.cluster.compose.container import Container
from quorate.cluster.compose.server import is_on

_COMMON: Final = {"PORT_NUMBER": "port", "PASSWORD": "requirepass", "ACLFILE": "aclfile"}
_TLS: Final = {
    "TLS_CERT_FILE": "tls-cert-file",
    "TLS_KEY_FILE": "tls-key-file",
    "TLS_CA_FILE": "tls-ca-cert-file",
    "TLS_AUTH_CLIENTS": "tls-auth-clients",
}
_PER_MASTER: Final = {
    "SENTINEL_DOWN_AFTER_MILLISECONDS": "down-after-milliseconds",
    "SENTINEL_FAILOVER_TIMEOUT": "failover-timeout",
    "MASTER_PASSWORD": "auth-pass",
    "MASTER_USER": "auth-user",
}


def directives(container: Container, is_sentinel: bool) -> Iterator[list[str]]:
    """Yield the words of each directive. Each of the two images ignores the other's variables."""
    product = "valkey" if "valkey" in container.image else "redis"
    folder = f"/opt/bitnami/{product}{'-sentinel' if is_sentinel else ''}/mounted-etc"
    values = {}
    for name, value in container.environment.items():
        prefix, _, rest = name.replace("PRIMARY", "MASTER").partition("_")
        if value and prefix == product.upper():
            values[rest] = value
            if rest.endswith("PASSWORD_FILE"):
                values[rest.removesuffix("_FILE")] = container.files.read_text(value, any_bytes=False).strip()
    master = [values.get("MASTER_HOST", product), values.get("MASTER_PORT_NUMBER", "6379")]
    if container.files.is_file(mounted := f"{folder}/{'sentinel' if is_sentinel else product}.conf"):
        yield ["include", mounted]
    elif is_sentinel:
        name = values.get("MASTER_SET", "myprimary" if product == "valkey" else "mymaster")
        yield ["sentinel", "monitor", name, *master, values.get("SENTINEL_QUORUM", "2")]
        values.setdefault("SENTINEL_DOWN_AFTER_MILLISECONDS", "60000")
        yield from (["sentinel", key, name, values[each]] for each, key in _PER_MASTER.items() if each in values)
        yield from _access(values, "SENTINEL_", "26379")
    else:
        yield ["appendonly", values.get("AOF_ENABLED", "yes")]
        yield ["save", *values.get("RDB_POLICY", "").replace("#", " ").split()]
        for command in values.get("DISABLE_COMMANDS", "").replace(",", " ").split():
            yield ["rename-command", command, ""]
        yield from _access(values, "", "6379")
    if not is_sentinel:
        mode = values.get("REPLICATION_MODE")
        if mode in ("slave", "replica"):
            yield ["replicaof", *master]
        if mode and (password := values.get("PASSWORD" if mode in ("master", "primary") else "MASTER_PASSWORD")):
            yield ["masterauth", password]
        if container.files.is_file(overrides := values.get("OVERRIDES_FILE", f"{folder}/overrides.conf")):
            yield ["include", overrides]


def _access(values: Mapping[str, str], prefix: str, default_port: str) -> Iterator[list[str]]:
    uses_tls = is_on(values.get(f"{prefix}TLS_ENABLED", ""))
    for name, key in (_COMMON | _TLS if uses_tls else _COMMON).items():
        if prefix + name in values:
            yield [key, values[prefix + name]]
    if uses_tls:
        port = values.get(f"{prefix}TLS_PORT_NUMBER") or values.get(f"{prefix}TLS_PORT", default_port)
        yield ["tls-port", port]
        yield ["tls-replication", "yes"]
        if port == values.get(f"{prefix}PORT_NUMBER", default_port):
            yield ["port", "0"]
