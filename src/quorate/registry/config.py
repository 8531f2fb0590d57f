"""The ``[registry]`` table of a node's file, for ``quorate serve``.

[registry]
ensemble = "10.0.0.1:2181,10.0.0.2:2181"    # ZooKeeper servers, ours or Apache's (3.6 or later)
credentials = "registry:secret"             # a name and a password for them (digest): then nobody else sees or changes what the registry keeps there
curator = "/services"                       # where Curator's and Spring's clients look for instances; "off" for none
spring = false                              # all of them are Spring Cloud's: show them metadata, in a form that other programs cannot read
enable_script_checks = false                # whoever may register a service may have the members run programs
dns = "0.0.0.0:8600"                        # where DNS questions below consul. are answered, UDP and TCP; needs dnspython

# only on a node that has no [kv]; else the registry is served at the store's address
http = "10.0.0.1:8500"                      # where clients and the other members reach this member
listen = "0.0.0.0:8500"                     # where it listens, if elsewhere

[registry.eureka]                           # see quorate.eureka.settings
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from quorate.common.toml import Table, is_address
from quorate.errors import ConfigError
from quorate.eureka import settings
from quorate.eureka.settings import EurekaSettings

OFF: Final = "off"


class RegistryConfig(NamedTuple):
    ensemble: Sequence[tuple[str, int]]
    member: str
    """This member's name: no other one of the registry may have it."""
    address: str
    """Where clients and other members reach it, "host:port"."""
    listen: str = ""
    curator: str = "/services"
    """Empty for none."""
    dns: str = ""
    """Empty for none."""
    eureka: EurekaSettings = EurekaSettings()
    page: Mapping[str, Sequence[tuple[str, int]]] = {}
    """Members that the page shows, by service. From the table ``[page]``."""
    credentials: str = ""
    """For the ensemble, "name:password"; empty for none."""
    spring: bool = False
    """Curator's clients are Spring Cloud's."""
    script_checks: bool = False
    """Members run programs as checks."""


def load(table: Table, sid: int, address: str = "") -> RegistryConfig:
    """``address``: that of the store, if the node has one. Raises ConfigError, which names the file and the key."""
    servers = addresses(table, "ensemble")
    curator = table.text("curator", "/services")
    if curator != OFF and (not curator.startswith("/") or curator.endswith("/")):
        raise ConfigError(
            f'{table.key("curator")}: expected "{OFF}" or a path like "/services", found {curator!r}', table.file
        )
    credentials = table.text("credentials") if table.has("credentials") else ""
    if credentials and not all(credentials.partition(":")):
        # the value is a secret
        raise ConfigError(f'{table.key("credentials")}: expected "name:password"', table.file)
    dns = table.address("dns") if table.has("dns") else ""
    listen = ""
    if not address:
        address = table.address("http")
        listen = table.address("listen") if table.has("listen") else address
    eureka = settings.load(table.table("eureka")) if table.has("eureka") else EurekaSettings()
    found = RegistryConfig(
        servers,
        f"node-{sid}",
        address,
        listen,
        "" if curator == OFF else curator,
        dns,
        eureka,
        credentials=credentials,
        spring=table.truth("spring", False),
        script_checks=table.truth("enable_script_checks", False),
    )
    table.nothing_else()
    return found


def addresses(table: Table, key: str) -> Sequence[tuple[str, int]]:
    """A text of addresses with commas between them. Raises ConfigError."""
    text = table.text(key)
    found = [address.strip() for address in text.split(",")]
    if not all(is_address(address) for address in found):
        raise ConfigError(f'{table.key(key)}: expected "host:port,host:port", found {text!r}', table.file)
    return [split(address) for address in found]


def split(address: str) -> tuple[str, int]:
    """The host and the port of a checked address."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)
