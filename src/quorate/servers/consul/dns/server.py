"""Builds DNS responses from the catalog, like Consul's ``DNSServer``.

Instances with a critical check, or on a node with one, are omitted. The others are shuffled for each response.

Unlike Consul, the server never returns an IPv4 address for an AAAA query, or an IPv6 address for an A query.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import chain, islice
from random import Random
from typing import Final, NamedTuple

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.opcode
import dns.rcode
import dns.rdata
import dns.reversename
import dns.rrset
from dns.rdataclass import IN
from dns.rdatatype import AAAA, ANY, AXFR, CNAME, NS, PTR, SOA, SRV, TXT, A, RdataType

from quorate.servers.consul.acl.resolver import Authorizer
from quorate.servers.consul.catalog.backend import CONSUL_SERVICE, CatalogBackend
from quorate.servers.consul.dns.names import NODE, QUERY, SERVICE, address_name, named_address, question
from quorate.servers.consul.dns.protocol import MESSAGE_SIZE_MAX, TARGETS_MAX, Lookup, LookupResult
from quorate.servers.consul.dns.settings import TTL_MAX, DnsSettings
from quorate.servers.consul.endpoints.query.prepared_queries import QueryEndpoints
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.registry.state.records import CRITICAL, PASSING, WARNING, Instance, Node

UDP_SIZE_MAX: Final = 512
"""The size limit of a response, in bytes, unless the client announces a larger one."""
_UDP_RECORDS_MAX: Final = 8
"""The highest ``udp_answer_limit`` that has an effect."""
_DATAGRAM_MAX: Final = 65_507
_ADDRESS_SIZE_MIN, _SRV_SIZE_MIN = 16, 36
"""The minimum number of bytes that one instance takes in a response."""
_CNAME_DEPTH_MAX: Final = 3
_NAME_SERVERS_MAX: Final = 3
_RESOLVED_MAX: Final = 8
"""The maximum number of records that are taken from one response of a recursor."""

Address = IPv4Address | IPv6Address


class _Record(NamedTuple):
    name: dns.name.Name
    kind: RdataType
    text: str
    ttl: int


class _Entry(NamedTuple):
    """Records that a response includes together or not at all. ``glue`` goes in the additional section."""

    records: tuple[_Record, ...]
    glue: tuple[_Record, ...] = ()


class DnsServer:
    """Answers queries from a member's copy of the catalog, even if that copy is stale."""

    def __init__(self, backend: CatalogBackend, queries: QueryEndpoints) -> None:
        self._backend = backend
        self._queries = queries

    def look_up(self, settings: DnsSettings, lookup: Lookup, authorizer: Authorizer) -> LookupResult | None:
        """Return the response, or None if the lookup has no valid DNS query."""
        message = _parse(lookup.query)
        if message is None or message.flags & dns.flags.QR:
            return None
        response = dns.message.make_response(message, pad=0)
        if len(message.question) != 1:
            response.question.clear()
            response.set_rcode(dns.rcode.FORMERR)
        elif message.opcode() != dns.opcode.QUERY:
            response.set_rcode(dns.rcode.NOTIMP)
        elif not self._backend.registry.loaded:
            response.set_rcode(dns.rcode.SERVFAIL)
        else:
            announced = min(max(UDP_SIZE_MAX, message.payload if message.edns >= 0 else 0), _DATAGRAM_MAX)
            resolution = _Resolution(self._backend, self._queries, settings, authorizer, lookup)
            wire = resolution.fill(response, MESSAGE_SIZE_MAX if lookup.tcp else announced)
            return LookupResult(
                wire, [dns.message.make_query(name, A, id=0).to_wire() for name in resolution.external_names]
            )
        return LookupResult(_wire(response))


class _Resolution:
    """The work for one query. ``external_names`` collects the host names that only a recursor can resolve."""

    def __init__(
        self,
        backend: CatalogBackend,
        queries: QueryEndpoints,
        settings: DnsSettings,
        authorizer: Authorizer,
        lookup: Lookup,
    ) -> None:
        self.external_names: dict[dns.name.Name, None] = {}
        self._backend = backend
        self._queries = queries
        self._settings = settings
        self._authorizer = authorizer
        self._agent = lookup.agent
        self._resolved = {one.question[0].name: one for one in map(_parse, lookup.resolved) if one and one.question}
        self._domain = dns.name.from_text(settings.domain)

    def fill(self, response: dns.message.Message, limit: int) -> bytes:
        """Complete the response, and return it in at most ``limit`` bytes."""
        name, kind = response.question[0].name, response.question[0].rdtype
        response.flags |= dns.flags.AA
        if self._labels(name) is None:
            pointer = self._pointer(name)
            if pointer is None:
                response.flags &= ~dns.flags.AA
                response.set_rcode(dns.rcode.REFUSED)
            else:
                _add(response.answer, [_Record(name, PTR, str(pointer), 0)])
        elif kind in (SOA, NS):
            self._authority(response, kind)
        elif kind == AXFR:
            response.set_rcode(dns.rcode.NOTIMP)
        else:
            small = min(self._settings.udp_answer_limit, _UDP_RECORDS_MAX)
            count_max = (
                small if limit <= UDP_SIZE_MAX else limit // (_SRV_SIZE_MIN if kind == SRV else _ADDRESS_SIZE_MIN)
            )
            entries = self._find(name, kind, 0)
            # Take one extra entry, to find out whether the response omits any.
            if found := list(islice(entries or (), count_max + 1)):
                return self._fit(response, found, count_max, limit)
            response.set_rcode(dns.rcode.NXDOMAIN if entries is None else dns.rcode.NOERROR)
            _add(response.authority, [self._soa()])
        return _wire(response)

    def _fit(self, response: dns.message.Message, found: Sequence[_Entry], count_max: int, limit: int) -> bytes:
        count = min(len(found), count_max)
        while True:
            if not count or (count < len(found) and self._settings.enable_truncate):
                response.flags |= dns.flags.TC
            _add(response.answer, (record for entry in found[:count] for record in entry.records))
            _add(response.additional, (record for entry in found[:count] for record in entry.glue))
            wire = _wire(response)
            if len(wire) > limit:
                response.additional[:] = [records for records in response.additional if records.rdtype != TXT]
                wire = _wire(response)
            if len(wire) <= limit or not count:
                return wire
            count = max(min(count - 1, count * limit // len(wire)), min(count - 1, 1))
            response.answer.clear()
            response.additional.clear()

    # ---- lookups

    def _labels(self, name: dns.name.Name) -> list[str] | None:
        labels = self._settings.inside([label.lower() for label in name.labels[:-1]])
        return None if labels is None else [label.decode("utf-8", "replace") for label in labels]

    def _find(self, name: dns.name.Name, kind: RdataType, depth: int) -> Iterable[_Entry] | None:
        """Return the entries of a name in the domain, or None if it does not exist. ``depth`` counts CNAME records."""
        backend, settings, allows = self._backend, self._settings, self._authorizer.allows
        labels = self._labels(name) or []
        parsed = question(labels, backend.datacenter)
        if parsed is None and kind == SRV:
            # The RFC 2782 form needs no label "service".
            parsed = question([*labels[:2], SERVICE, *labels[2:]], backend.datacenter) if _is_rfc2782(labels) else None
        if parsed is None:
            return None
        if parsed.kind == SERVICE:
            return self._instance_entries(
                self._healthy(parsed.name, parsed.tag), name, kind, settings.ttl_of(parsed.name), depth
            )
        if parsed.kind == QUERY:
            try:
                instances, ttl = self._queries.find(parsed.name, self._authorizer, self._agent)
            except HttpError:
                return None
            if ttl is None:
                ttl = settings.ttl_of(instances[0].service) if instances else 0
            return self._instance_entries(iter(instances), name, kind, min(ttl, TTL_MAX), depth)
        if parsed.kind == NODE:
            node = backend.node(parsed.name)
            return (
                None if node is None or not allows("node", node.name) else self._node_entries(node, name, kind, depth)
            )
        address = named_address(parsed.name)
        if address is None:
            return None
        # Consul returns the address for every type of question.
        return [_Entry(self._addresses(name, ANY, str(address), settings.node_ttl, depth))]

    def _healthy(self, service: str, tag: str = "") -> Iterator[Instance]:
        """Yield the instances that a response may have, in random order. Most responses need only the first few."""
        allows = self._authorizer.allows
        readable = [spelling for spelling in self._backend.spellings(service) if allows("service", spelling)]
        accepted = (PASSING,) if self._settings.only_passing else (PASSING, WARNING)
        instances = self._backend.instances(service) if readable else ()
        return (
            instance
            for instance in _shuffled(instances, self._backend.env.random)
            if instance.service in readable
            and allows("node", instance.node)
            and (not tag or tag in (own.lower() for own in instance.tags))
            and self._status(instance) in accepted
        )

    def _status(self, instance: Instance) -> str:
        statuses = instance.health, self._backend.node_of(instance).health
        return CRITICAL if CRITICAL in statuses else WARNING if WARNING in statuses else PASSING

    def _instance_entries(
        self, instances: Iterator[Instance], name: dns.name.Name, kind: RdataType, ttl: int, depth: int
    ) -> Iterable[_Entry] | None:
        first = next(instances, None)
        if first is None:
            return None
        instances = chain([first], instances)
        if kind == SRV:
            return _distinct(entry for one in instances if (entry := self._srv_entry(one, name, ttl, depth)))
        # Consul responds to a TXT question with the addresses.
        entries = self._address_entries(instances, name, ANY if kind == TXT else kind, ttl, depth)
        return islice(_distinct(entries), self._settings.a_record_limit or None)

    def _address_entries(
        self, instances: Iterable[Instance], name: dns.name.Name, kind: RdataType, ttl: int, depth: int
    ) -> Iterator[_Entry]:
        """Yield the records for the instances' IP addresses.

        If there are none, yield a CNAME record for an instance whose address is a host name. That is the last resort,
        because a name with a CNAME record must not have other records.
        """
        host, found = "", False
        for instance in instances:
            text = self._address_of(instance, name)
            if _ip(text) is None:
                host = host or text
            elif records := self._addresses(name, kind, text, ttl, depth):
                found = True
                yield _Entry(records)
        if not found and (records := self._addresses(name, kind, host, ttl, depth)):
            yield _Entry(_with_ttl(records, ttl))

    def _address_of(self, instance: Instance, name: dns.name.Name) -> str:
        """Return the instance's address. If that is empty or equals the queried name, return the node's address."""
        own = instance.address and (_ip(instance.address) is not None or _name(instance.address) != name)
        return instance.address if own else self._backend.node_of(instance).address

    def _srv_entry(self, instance: Instance, name: dns.name.Name, ttl: int, depth: int) -> _Entry | None:
        """Return an SRV record. Its target is the node's name, or else an ``addr`` name or the instance's host name."""
        text, node = self._address_of(instance, name), self._backend.node_of(instance)
        address, node_name = _ip(text), self._node_name(node)
        if address is None:
            target = _name(text)
        elif node_name is None or text == instance.address:
            target = _name(address_name(address, self._backend.datacenter, self._settings.domain))
        else:
            target = node_name
        if target is None or not 0 <= instance.port <= 0xFFFF:
            return None
        glue = (
            _with_ttl(self._resolve(target, depth), ttl)
            if address is None
            else self._addresses(target, ANY, text, ttl, 0)
        )
        if self._settings.node_meta_txt and node_name is not None:
            glue += _texts(node_name, node, ttl)
        weight = min(max(instance.weights[self._status(instance) == WARNING], 0), 0xFFFF)
        return _Entry((_Record(name, SRV, f"1 {weight} {instance.port} {target}", ttl),), glue)

    def _node_name(self, node: Node) -> dns.name.Name | None:
        return _name(f"{node.name}.{NODE}.{self._backend.datacenter}.{self._settings.domain}")

    def _node_entries(self, node: Node, name: dns.name.Name, kind: RdataType, depth: int) -> list[_Entry]:
        ttl = self._settings.node_ttl
        records = self._addresses(name, kind, node.address, ttl, depth) if kind in (A, AAAA, ANY) else ()
        texts = _texts(name, node, ttl)
        if kind in (TXT, ANY):
            records, texts = records + texts, ()
        return [_Entry(records, texts if self._settings.node_meta_txt else ())] if records else []

    def _addresses(self, name: dns.name.Name, kind: RdataType, text: str, ttl: int, depth: int) -> tuple[_Record, ...]:
        """Return the A or AAAA record of an IP address, or the CNAME record of a host name and what it leads to."""
        address = _ip(text)
        if address is not None:
            own = A if address.version == 4 else AAAA
            return (_Record(name, own, str(address).partition("%")[0], ttl),) if kind in (own, ANY) else ()
        target = _name(text)
        if target is None:
            return ()
        return _Record(name, CNAME, str(target), ttl), *self._resolve(target, depth)

    def _resolve(self, host: dns.name.Name, depth: int) -> tuple[_Record, ...]:
        """Return the records that a host name leads to. As in Consul, the type of the question does not matter."""
        records: Iterable[_Record] = ()
        if self._labels(host) is not None:
            entries = self._find(host, ANY, depth + 1) if depth < _CNAME_DEPTH_MAX else None
            records = (record for entry in entries or () for record in entry.records)
        elif host in self._resolved:
            section = [one for one in self._resolved[host].answer if one.rdclass == IN]
            records = (_Record(one.name, one.rdtype, data.to_text(), one.ttl) for one in section for data in one)
        elif len(self.external_names) < TARGETS_MAX:
            self.external_names[host] = None
        return tuple(islice((record for record in records if record.kind in (CNAME, A, AAAA)), _RESOLVED_MAX))

    def _pointer(self, name: dns.name.Name) -> dns.name.Name | None:
        """Answer a reverse (PTR) lookup: return the name of a node with that address, or else of a service."""
        try:
            address = str(ip_address(dns.reversename.to_address(name)))
        except dns.exception.DNSException, ValueError:
            return None
        backend, allows = self._backend, self._authorizer.allows
        nodes, instances = backend.search("address", address)
        nodes = [node for node in nodes if node.address == address and allows("node", node.name)]
        if nodes:
            # Prefer a registered node. A node that only stands for an address has no record, so its ``created`` is 0.
            return self._node_name(min(nodes, key=lambda node: (not node.created, node.name)))
        services = [one.service for one in instances if allows("service", one.service) and allows("node", one.node)]
        return _name(f"{min(services)}.{SERVICE}.{backend.datacenter}.{self._settings.domain}") if services else None

    # ---- SOA and NS records

    def _soa(self) -> _Record:
        serial, soa = self._backend.env.wall_ms() // 1000 & 0xFFFFFFFF, self._settings.soa
        text = f"ns.{self._domain} hostmaster.{self._domain} {serial} {' '.join(map(str, soa))}"
        return _Record(self._domain, SOA, text, soa.min_ttl)

    def _authority(self, response: dns.message.Message, kind: RdataType) -> None:
        servers, ttl = self._healthy(CONSUL_SERVICE), self._settings.node_ttl
        if kind == SOA:
            _add(response.answer, [self._soa()])
        for node in map(self._backend.node_of, islice(servers, _NAME_SERVERS_MAX)):
            if (host := self._node_name(node)) is not None:
                _add(
                    response.authority if kind == SOA else response.answer, [_Record(self._domain, NS, str(host), ttl)]
                )
                _add(response.additional, self._addresses(host, ANY, node.address, ttl, 0))


def _shuffled(instances: Sequence[Instance], random: Random) -> Iterator[Instance]:
    """Yield the instances in random order, with one step of the Fisher-Yates shuffle for each."""
    left = list(instances)
    while left:
        at = random.randrange(len(left))
        left[at], left[-1] = left[-1], left[at]
        yield left.pop()


def _is_rfc2782(labels: Sequence[str]) -> bool:
    return len(labels) >= 2 and all(label.startswith("_") for label in labels[:2])


def _with_ttl(records: Iterable[_Record], ttl: int) -> tuple[_Record, ...]:
    return tuple(record._replace(ttl=ttl) for record in records)


def _distinct(entries: Iterable[_Entry]) -> Iterator[_Entry]:
    seen = set()
    for entry in entries:
        if entry.records not in seen:
            seen.add(entry.records)
            yield entry


def _parse(wire: bytes) -> dns.message.Message | None:
    with suppress(dns.exception.DNSException):
        return dns.message.from_wire(wire)
    return None


def _ip(text: str) -> Address | None:
    try:
        return ip_address(text)
    except ValueError:
        return None


def _name(text: str) -> dns.name.Name | None:
    """Return the DNS name, or None if ``text`` is not a valid one."""
    try:
        return dns.name.Name([*text.rstrip(".").encode().split(b"."), b""])
    except dns.exception.DNSException, UnicodeError:
        return None


def _texts(name: dns.name.Name, node: Node, ttl: int) -> tuple[_Record, ...]:
    """Return the node's metadata as TXT records in the form of RFC 1464, except for keys that start with rfc1035-."""
    found = []
    for key, value in node.meta.items():
        pair = f"{key.replace('`', '``').replace('=', '`=')}={value.replace('`', '``')}"
        text = (value if key.lower().startswith("rfc1035-") else pair).encode(errors="replace")
        pieces = [text[at : at + 255] for at in range(0, min(len(text), MESSAGE_SIZE_MAX // 2), 255)] or [b""]
        found.append(_Record(name, TXT, " ".join(f'"{_quoted(piece)}"' for piece in pieces), ttl))
    return tuple(found)


def _quoted(text: bytes) -> str:
    return "".join(chr(byte) if 32 <= byte < 127 and byte not in b'"\\' else f"\\{byte:03}" for byte in text)


def _add(section: list[dns.rrset.RRset], records: Iterable[_Record]) -> None:
    known = {(found.name, found.rdtype): found for found in section}
    for name, kind, text, ttl in records:
        if (name, kind) not in known:
            known[name, kind] = dns.rrset.RRset(name, IN, kind)
            section.append(known[name, kind])
        known[name, kind].add(dns.rdata.from_text(IN, kind, text), ttl)


def _wire(response: dns.message.Message) -> bytes:
    """Encode the response. If it is too large for any transport, return filler bytes that exceed every size limit."""
    try:
        return response.to_wire(max_size=MESSAGE_SIZE_MAX, want_shuffle=False)
    except dns.exception.TooBig:
        return bytes(MESSAGE_SIZE_MAX * 5 // 4)
