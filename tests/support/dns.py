"""A real DNS server on a loopback address that can drop queries, and a way to make processes use it. Needs root."""

import os
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
import pytest
from tests.support.processes import why_no_namespaces


class NameServer:
    """A DNS server for tests.

    Attributes:
        records: the IPv4 address of each name.
        silent: the names whose queries get no response.
        queried: the names of all queries received.
        prefix: a command prefix that enters a mount namespace whose resolv.conf names this server.
    """

    def __init__(self, folder: Path, listener: socket.socket, timeout_s: int) -> None:
        self.records: dict[str, str] = {}
        self.silent: set[str] = set()
        self.queried: list[str] = []
        self._listener = listener
        file = folder / "resolv.conf"
        file.write_text(f"nameserver {listener.getsockname()[0]}\nsearch .\noptions timeout:{timeout_s} attempts:1\n")
        self.prefix = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/resolv.conf && exec "$@"', str(file)]

    def serve(self) -> None:
        """Serve queries until an empty datagram arrives."""
        while True:
            data, sender = self._listener.recvfrom(4096)
            if not data:
                return
            query = dns.message.from_wire(data)
            (question,) = query.question
            name = question.name.to_text(omit_final_dot=True)
            self.queried.append(name)
            if name in self.silent:
                continue
            response = dns.message.make_response(query, recursion_available=True)
            if name not in self.records:
                response.set_rcode(dns.rcode.NXDOMAIN)
            elif question.rdtype == dns.rdatatype.A:
                response.answer.append(dns.rrset.from_text(question.name, 0, "IN", "A", self.records[name]))
            self._listener.sendto(response.to_wire(), sender)


@contextmanager
def name_server(folder: Path, timeout_s: int = 30) -> Iterator[NameServer]:
    """Run a name server. ``timeout_s`` is the timeout of the system resolver, at most 30 seconds."""
    if reason := why_no_namespaces():
        pytest.skip(reason)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as listener:
        # resolv.conf cannot name a port, so each test process uses its own address.
        pid = os.getpid()
        listener.bind((f"127.{64 + (pid >> 16)}.{pid >> 8 & 255}.{pid & 255}", 53))
        server = NameServer(folder, listener, timeout_s)
        thread = threading.Thread(target=server.serve)
        thread.start()
        try:
            yield server
        finally:
            listener.sendto(b"", listener.getsockname())
            thread.join()
