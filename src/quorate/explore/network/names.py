"""The DNS of the private networks. Every name resolves, and each gets an address of its own."""

import re
import socket
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv4Network, ip_address
from pathlib import Path
from typing import Final

_ADDRESSES: Final = IPv4Network("198.18.0.0/15")
"""The range that RFC 2544 reserves for tests."""
_TTL: Final = 3600


class Names:
    """The names that have been looked up, with their addresses."""

    def __init__(self) -> None:
        self._addresses: dict[str, str] = {}
        self._names: dict[str, list[str]] = {}
        self._search_domains: list[str] = []
        self._ndots = 1
        """The resolver first appends the search domains to a name that has fewer dots."""
        self.in_hosts_file: set[str] = set()
        """The names whose addresses the search cannot choose."""

    @classmethod
    def of_machine(cls) -> Names:
        """Return the names for processes that read the machine's own /etc/hosts and /etc/resolv.conf."""
        names = cls()
        for address, *hosts in _lines("/etc/hosts"):
            names._names.setdefault(address, []).extend(hosts)
            names.in_hosts_file.update(hosts)
            if ":" not in address:
                names._addresses = dict.fromkeys(hosts, address) | names._addresses
        for key, *words in _lines("/etc/resolv.conf"):
            if key in ("search", "domain"):
                names._search_domains = [word.strip(".") for word in words]
            elif key == "options" and (ndots := re.search(r"ndots:(\d+)", " ".join(words))):
                names._ndots = int(ndots[1])
        return names

    def address_of(self, host: str) -> str:
        """Return the address to which a name resolves. An IP address is returned as it is."""
        with suppress(ValueError):
            return str(ip_address(host))
        name = host.lower()
        if name not in self._addresses:
            address = str(_ADDRESSES[1 + len(self._addresses) % (_ADDRESSES.num_addresses - 2)])
            self._addresses[name], self._names[address] = address, [name]
        return self._addresses[name]

    def add_aliases(self, names: Sequence[str]) -> str:
        """Give the names of one container the same address, and return it."""
        address = self.address_of(names[0])
        self._addresses |= {name.lower(): address for name in names}
        return address

    def hosts_of(self, address: str) -> list[str]:
        """Return the names that resolve to an address."""
        return self._names.get(address, [])

    def _resolve(self, name: str) -> str:
        """Answer a query. If the resolver may have appended a search domain, both spellings get the same address."""
        for domain in self._search_domains if name not in self._addresses else ():
            short = name.removesuffix(f".{domain}")
            if short != name and short.count(".") < self._ndots:
                address = self._addresses[name] = self.address_of(short)
                self._names.setdefault(address, []).append(name)
                return address
        return self.address_of(name)

    def respond(self, server: socket.socket) -> None:
        """Answer the query that has arrived at a UDP socket."""
        # Imported on demand, because most applications look up no name.
        from dns import exception, flags, message, rdatatype, rrset

        with suppress(OSError, exception.DNSException):
            data, client = server.recvfrom(4096)
            query = message.from_wire(data)
            response = message.make_response(query)
            response.flags |= flags.AA | flags.RA
            for question in query.question:
                if question.rdtype == rdatatype.A:
                    address = self._resolve(question.name.to_text(omit_final_dot=True).lower())
                    response.answer.append(rrset.from_text(question.name, _TTL, "IN", "A", address))
            server.sendto(response.to_wire(), client)


def _lines(path: str) -> list[list[str]]:
    """Return the words of each line of a resolver's file, without its comments."""
    with suppress(OSError):
        text = re.sub("#.*", "", Path(path).read_text(errors="replace").lower())
        return list(filter(None, map(str.split, text.splitlines())))
    return []
