"""Serves DNS queries from the catalog, like Consul's ``DNSServer``.

Critical instances are omitted. If a response cannot list all instances, each client gets its own stable subset, so a
load balancer that polls every second does not see different servers each time.

Unlike Consul, the server never returns an IPv4 address for an AAAA query, or an IPv6 address for an A query.
"""

from collections.abc import Iterable, Sequence
from functools import partial
from hashlib import blake2b
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.opcode
import dns.rcode
import dns.rdata
import dns.rdataclass
import dns.rdatatype
import dns.rrset

from quorate.consul.acl.resolver import ALLOW_ALL, Authorizer
from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.dns.names import (
    NODE,
    QUERY,
    SERVICE,
    Question,
    address_name,
    named_address,
    question,
)
from quorate.consul.dns.settings import DnsSettings
from quorate.consul.errors import HttpError
from quorate.consul.query.prepared_queries import QueryEndpoints
from quorate.registry.catalog.records import CRITICAL, LEGACY_NODE, WARNING, Instance, Node

UDP_SIZE_MAX: Final = 512
"""The size limit of a response, in bytes, unless the client announces a larger one."""
UDP_RECORDS_MAX: Final = 3
"""The maximum number of instances in a response of that size."""
MESSAGE_SIZE_MAX: Final = 65_535
_SOA: Final = "ns.{0}. hostmaster.{0}. {1} 3600 600 86400 0"
_TTL: Final = 0

Address = IPv4Address | IPv6Address
Record = tuple[dns.name.Name, dns.rdatatype.RdataType, str]


class DnsServer:
    """Builds DNS responses. A query carries no token, so ``authorizer`` is the one for anonymous clients."""

    def __init__(
        self,
        backend: CatalogBackend,
        queries: QueryEndpoints,
        settings: DnsSettings,
        authorizer: Authorizer = ALLOW_ALL,
    ) -> None:
        self._domain = settings.domain
        self._backend = backend
        self._queries = queries
        self._authorizer = authorizer

    def datagram(self, query: bytes, client: str) -> bytes | None:
        """Return the response to a UDP packet, or None if it is not a query."""
        return self.handle(query, client, 0)

    def handle(self, query: bytes, client: str, size: int = MESSAGE_SIZE_MAX) -> bytes | None:
        """Return the response, or None if ``query`` is not a DNS query.

        ``size`` limits the response, in bytes. With 0, the limit is the one that the query announces.
        """
        try:
            message = dns.message.from_wire(query)
        except dns.exception.DNSException:
            return None
        if message.flags & dns.flags.QR:
            return None
        response = dns.message.make_response(message)
        limit = size or max(UDP_SIZE_MAX, message.payload if message.edns >= 0 else UDP_SIZE_MAX)
        if message.opcode() != dns.opcode.QUERY:
            response.set_rcode(dns.rcode.NOTIMP)
        elif len(message.question) != 1:
            response.set_rcode(dns.rcode.FORMERR)
        elif not self._backend.registry.loaded:
            response.set_rcode(dns.rcode.SERVFAIL)
        else:
            return self._fill(response, client, limit)
        return response.to_wire()

    def _fill(self, response: dns.message.Message, client: str, limit: int) -> bytes:
        name, kind = response.question[0].name, response.question[0].rdtype
        labels = [label.decode("ascii", "replace").lower() for label in name.labels[:-1]]
        depth = self._domain.count(".") + 1
        if labels[-depth:] != self._domain.split("."):
            response.set_rcode(dns.rcode.REFUSED)
            return response.to_wire()
        response.flags |= dns.flags.AA
        if kind in (dns.rdatatype.SOA, dns.rdatatype.NS):
            self._authority(response, kind)
            return response.to_wire()
        message = question(labels[:-depth], self._backend.datacenter)
        found = None if message is None else self._records(message, name, kind, client)
        if found is None:
            response.set_rcode(dns.rcode.NXDOMAIN)
        if not found:
            _add(response.authority, [self._soa()])
            return response.to_wire()
        return _truncate_to_fit(response, found, limit)

    # ---- lookups

    def _records(
        self, message: Question, name: dns.name.Name, kind: dns.rdatatype.RdataType, client: str
    ) -> "list[_Entry] | None":
        """Return the matching records: an empty list if the name has none of this type, None if it does not exist."""
        if message.kind == SERVICE:
            return self._service(message, name, kind, client)
        if message.kind == QUERY:
            try:
                instances, ttl = self._queries.find(message.name, self._authorizer)
            except HttpError:
                return None
            return self._instance_records(instances, name, kind, client, ttl)
        if message.kind == NODE:
            node = self._backend.node(message.name)
            return (
                None if node is None or not self._authorizer.allows("node", node.name) else self._node(node, name, kind)
            )
        address = named_address(message.name)
        return None if address is None else _addresses(name, kind, str(address))

    def _service(
        self, message: Question, name: dns.name.Name, kind: dns.rdatatype.RdataType, client: str
    ) -> "list[_Entry] | None":
        backend = self._backend
        service = backend.service_name(message.name)
        if not self._authorizer.allows("service", service):
            return None
        instances = [
            instance
            for instance in backend.instances(service)
            if self._authorizer.allows("node", instance.node)
            and (not message.tag or message.tag in (tag.lower() for tag in instance.tags))
            and self._status(instance)
        ]
        return self._instance_records(instances, name, kind, client)

    def _instance_records(
        self,
        instances: list[Instance],
        name: dns.name.Name,
        kind: dns.rdatatype.RdataType,
        client: str,
        ttl: int = _TTL,
    ) -> "list[_Entry] | None":
        """Return the instances' records in the client's order, or None without instances. ``ttl`` is in seconds."""
        if not instances:
            return None
        instances.sort(key=partial(_rank, client))
        found: dict[tuple[Record, ...], _Entry] = {}
        for instance in instances:
            entries = (
                self._srv_entries(instance, name)
                if kind == dns.rdatatype.SRV
                else self._address_entries(instance, name, kind)
            )
            for entry in entries:
                entry.ttl = ttl
                found[entry.records] = entry
        return list(found.values())

    def _status(self, instance: Instance) -> str:
        """Return the instance's health including its node's checks, or an empty string if it is critical."""
        if instance.health == CRITICAL:
            return ""
        checks = self._backend.node_of(instance).checks
        statuses = {instance.health, *[check.status for check in checks]}
        return "" if CRITICAL in statuses else WARNING if WARNING in statuses else "passing"

    def _address(self, instance: Instance) -> str:
        return instance.address or self._backend.node_of(instance).address

    def _address_entries(
        self, instance: Instance, name: dns.name.Name, kind: dns.rdatatype.RdataType
    ) -> "list[_Entry]":
        return _addresses(name, kind, self._address(instance))

    def _srv_entries(self, instance: Instance, name: dns.name.Name) -> "list[_Entry]":
        """Return the SRV record of an instance.

        The target is the node's name, unless the instance has its own address or is on ``LEGACY_NODE``, which stands
        for many hosts. The target is then an ``addr`` name, or the address itself if that is a host name.
        """
        text = self._address(instance)
        address = _parsed(text)
        if address is None:
            target = f"{text.rstrip('.')}."
        elif instance.node == LEGACY_NODE or instance.address:
            target = address_name(address, self._backend.datacenter, self._domain)
        else:
            target = f"{instance.node}.{NODE}.{self._backend.datacenter}.{self._domain}."
        weight = instance.weights[1 if self._status(instance) == WARNING else 0]
        host = _name(target)
        if host is None or not 0 <= instance.port <= 65_535:
            return []
        records = ((name, dns.rdatatype.SRV, f"1 {min(weight, 65_535)} {instance.port} {host}"),)
        glue = () if address is None else ((host, _kind(address), str(address)),)
        return [_Entry(records, glue)]

    def _node(self, node: Node, name: dns.name.Name, kind: dns.rdatatype.RdataType) -> "list[_Entry]":
        found = _addresses(name, kind, node.address)
        if kind in (dns.rdatatype.TXT, dns.rdatatype.ANY):
            for key, value in node.meta.items():
                text = value if key.startswith("rfc1035-") else f"{key}={value}"
                parts = " ".join(f'"{_quoted(part)}"' for part in _pieces(text.encode()))
                found.append(_Entry(((name, dns.rdatatype.TXT, parts),)))
        return found

    # ---- SOA and NS records

    def _soa(self) -> Record:
        now = self._backend.env.wall_ms() // 1000
        return dns.name.from_text(self._domain), dns.rdatatype.SOA, _SOA.format(self._domain, now & 0xFFFFFFFF)

    def _authority(self, response: dns.message.Message, kind: dns.rdatatype.RdataType) -> None:
        host = dns.name.from_text(f"{self._backend.registry.member}.{NODE}.{self._backend.datacenter}.{self._domain}")
        server = (dns.name.from_text(self._domain), dns.rdatatype.NS, str(host))
        if kind == dns.rdatatype.SOA:
            _add(response.answer, [self._soa()])
            _add(response.authority, [server])
        else:
            _add(response.answer, [server])
        address = _parsed(self._backend.host)
        if address is not None:
            _add(response.additional, [(host, _kind(address), str(address))])


class _Entry:
    """Records that a response includes together or not at all. ``glue`` goes in the additional section."""

    __slots__ = ("glue", "records", "ttl")

    def __init__(self, records: tuple[Record, ...], glue: tuple[Record, ...] = ()) -> None:
        self.records = records
        self.glue = glue
        self.ttl = _TTL


def _addresses(name: dns.name.Name, kind: dns.rdatatype.RdataType, text: str) -> list[_Entry]:
    """Return the A or AAAA record for an IP address, or a CNAME record for a host name."""
    address = _parsed(text)
    if address is None:
        target = _name(f"{text.rstrip('.')}.") if text else None
        return [] if target is None else [_Entry(((name, dns.rdatatype.CNAME, str(target)),))]
    wanted = kind in (_kind(address), dns.rdatatype.ANY)
    return [_Entry(((name, _kind(address), str(address)),))] if wanted else []


def _parsed(text: str) -> Address | None:
    try:
        return ip_address(text)
    except ValueError:
        return None


def _kind(address: Address) -> dns.rdatatype.RdataType:
    return dns.rdatatype.A if address.version == 4 else dns.rdatatype.AAAA


def _name(text: str) -> dns.name.Name | None:
    """Return the DNS name, or None if ``text`` is not a valid one."""
    try:
        return dns.name.from_text(text)
    except (dns.exception.DNSException, UnicodeError):
        return None


def _pieces(text: bytes) -> Iterable[bytes]:
    return [text[at : at + 255] for at in range(0, len(text), 255)] or [b""]


def _quoted(text: bytes) -> str:
    return "".join(chr(byte) if 32 <= byte < 127 and byte not in b'"\\' else f"\\{byte:03}" for byte in text)


def _rank(client: str, instance: Instance) -> bytes:
    """Return the sort key that gives each client its own stable order of instances."""
    return blake2b(f"{client}\0{instance.id}\0{instance.node}".encode(), digest_size=8).digest()


def _add(section: list[dns.rrset.RRset], records: Iterable[Record], ttl: int = _TTL) -> None:
    for name, kind, text in records:
        data = dns.rdata.from_text(dns.rdataclass.IN, kind, text)
        known = next((found for found in section if found.name == name and found.rdtype == kind), None)
        if known is None:
            section.append(dns.rrset.from_rdata(name, ttl, data))
        else:
            known.add(data, ttl)


def _truncate_to_fit(response: dns.message.Message, found: Sequence[_Entry], limit: int) -> bytes:
    """Encode the response with as many leading entries as fit, so that a client's subset is stable."""
    count = min(len(found), UDP_RECORDS_MAX) if limit <= UDP_SIZE_MAX else len(found)
    while True:
        response.answer.clear()
        response.additional.clear()
        shown = found[:count]
        if any(kind == dns.rdatatype.CNAME for entry in shown for _, kind, _ in entry.records):
            # A name with a CNAME record may have no other records.
            shown = found[:1]
        ttl = shown[0].ttl
        _add(response.answer, (record for entry in shown for record in entry.records), ttl)
        _add(response.additional, (record for entry in shown for record in entry.glue), ttl)
        wire = response.to_wire(max_size=MESSAGE_SIZE_MAX) if count <= 1 else _wire(response)
        if len(wire) <= limit or count <= 1:
            return wire
        count = max(min(count - 1, count * limit // len(wire)), 1)


def _wire(response: dns.message.Message) -> bytes:
    try:
        return response.to_wire(max_size=MESSAGE_SIZE_MAX)
    except dns.exception.TooBig:
        return bytes(2 * MESSAGE_SIZE_MAX)
