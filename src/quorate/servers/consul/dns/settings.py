"""The settings of the DNS interface, with Consul's names and defaults.

An agent sends them to a server with each query, in the form of its configuration::

    domain = "consul"
    alt_domain = "example.internal"     # a second domain with the same names

    [dns_config]
    node_ttl = "0s"
    service_ttl = { "*" = "5s", web = "30s" }   # a name that ends in * is a prefix; the longest match wins
    only_passing = false                # true also omits instances with a warning
    enable_truncate = false             # true sets the TC flag if a response omits instances
    a_record_limit = 0                  # the most A or AAAA records in a response; 0 is no limit
    udp_answer_limit = 3                # the most records in a response of 512 bytes, up to 8
    enable_additional_node_meta_txt = true
    soa = { refresh = 3600, retry = 600, expire = 86400, min_ttl = 0 }
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from quorate.common.go_duration import parse_duration
from quorate.common.time_units import SECOND
from quorate.common.toml import Table
from quorate.errors import ConfigError

TTL_MAX: Final = (1 << 31) - 1
"""The maximum TTL, in seconds (RFC 2181, section 8)."""
DOMAIN: Final = re.compile(r"(?=.{1,200}$)[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*")


class Soa(NamedTuple):
    """The timers of the SOA record, in seconds. ``min_ttl`` is how long resolvers cache a negative response."""

    refresh: int = 3600
    retry: int = 600
    expire: int = 86400
    min_ttl: int = 0


class DnsSettings(NamedTuple):
    """The parsed settings. Domains are in lower case, without the final dot. TTLs are in seconds."""

    domain: str = "consul"
    alt_domain: str = ""
    recursors: tuple[tuple[str, int], ...] = ()
    recursor_timeout: int = 2 * SECOND
    """In nanoseconds, for each recursor."""
    node_ttl: int = 0
    service_ttl: Mapping[str, int] = {}
    only_passing: bool = False
    enable_truncate: bool = False
    a_record_limit: int = 0
    udp_answer_limit: int = 3
    node_meta_txt: bool = True
    soa: Soa = Soa()

    def inside(self, labels: Sequence[bytes]) -> Sequence[bytes] | None:
        """Return the lower-case ``labels`` of a name without the domain, or None if the name is in neither domain."""
        for domain in sorted((self.domain, self.alt_domain), key=len, reverse=True):
            suffix = domain.encode().split(b".")
            if domain and list(labels[-len(suffix) :]) == suffix:
                return labels[: -len(suffix)]
        return None

    def ttl_of(self, service: str) -> int:
        """Return the TTL of a service's records: its own, else that of the longest matching prefix, else 0."""
        if service in self.service_ttl:
            return self.service_ttl[service]
        prefixes = [key for key in self.service_ttl if key.endswith("*") and service.startswith(key[:-1])]
        return self.service_ttl[max(prefixes, key=len)] if prefixes else 0


def load(table: Table) -> DnsSettings:
    """Read the settings that ``dump`` has returned. The agent asks the recursors itself, so they are omitted.

    Raises:
        ConfigError: A value is invalid, or ``dns_config`` has an unknown key.
    """
    config = _optional(table, "dns_config")
    ttls, soa = _optional(config, "service_ttl"), _optional(config, "soa")
    settings = DnsSettings(
        _domain(table, "domain", "consul"),
        _domain(table, "alt_domain", "") if table.has("alt_domain") else "",
        (),
        DnsSettings().recursor_timeout,
        _duration(config, "node_ttl", "0s") // SECOND,
        {name: _duration(ttls, name, "0s") // SECOND for name in ttls.names()},
        config.boolean("only_passing", False),
        config.boolean("enable_truncate", False),
        config.number("a_record_limit", 0, TTL_MAX, 0),
        config.number("udp_answer_limit", 1, TTL_MAX, 3),
        config.boolean("enable_additional_node_meta_txt", True),
        Soa(*[soa.number(name, 0, TTL_MAX, default) for name, default in Soa()._asdict().items()]),
    )
    soa.reject_unknown_keys()
    config.reject_unknown_keys()
    return settings


def dump(settings: DnsSettings) -> dict[str, Any]:
    """Return the settings that shape a response, in the form that ``load`` reads."""
    return {
        "domain": settings.domain,
        **({"alt_domain": settings.alt_domain} if settings.alt_domain else {}),
        "dns_config": {
            "node_ttl": f"{settings.node_ttl}s",
            "service_ttl": {name: f"{ttl}s" for name, ttl in settings.service_ttl.items()},
            "only_passing": settings.only_passing,
            "enable_truncate": settings.enable_truncate,
            "a_record_limit": settings.a_record_limit,
            "udp_answer_limit": settings.udp_answer_limit,
            "enable_additional_node_meta_txt": settings.node_meta_txt,
            "soa": settings.soa._asdict(),
        },
    }


def _optional(table: Table, key: str) -> Table:
    return table.table(key) if table.has(key) else type(table)({}, table.key(key), table.file)


def _domain(table: Table, key: str, default: str) -> str:
    text = table.text(key, default)
    domain = text.lower().removesuffix(".")
    if not DOMAIN.fullmatch(domain):
        raise ConfigError(f'{table.key(key)}: expected a domain name such as "consul", found {text!r}', table.file)
    return domain


def _duration(table: Table, key: str, default: str) -> int:
    text = table.text(key, default)
    try:
        duration = parse_duration(text)
    except ValueError:
        duration = -1
    if not 0 <= duration <= TTL_MAX * SECOND:
        raise ConfigError(f'{table.key(key)}: expected a duration such as "5s", found {text!r}', table.file)
    return duration
