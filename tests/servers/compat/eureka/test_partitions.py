"""Two of Spring Cloud's servers, or two of Quorate's, go through the same partition and crash, with Spring's client."""

import contextlib
import socket
import threading
from pathlib import Path

import pytest
from tests.servers.compat.eureka.test_clients import Spring
from tests.servers.compat.eureka.test_peers import register, send
from tests.support.eureka import Eureka, why_no_eureka
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

pytestmark = pytest.mark.skipif(bool(why_no_eureka()), reason=why_no_eureka())

LEASE = {"renewalIntervalInSecs": 1, "durationInSecs": 600}


class Link:
    """Forwards connections to a port. While ``is_cut``, it closes each connection that has data to forward."""

    def __init__(self, port: int) -> None:
        self.is_cut = False
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://localhost:{self._listener.getsockname()[1]}/eureka/"
        threading.Thread(target=self._accept, args=(port,), daemon=True).start()

    def close(self) -> None:
        with self._listener:
            self._listener.shutdown(socket.SHUT_RDWR)

    def _accept(self, port: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._relay, args=(self._listener.accept()[0], port), daemon=True).start()

    def _relay(self, near: socket.socket, port: int) -> None:
        with near, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as far:
            back = threading.Thread(target=self._forward, args=(far, near), daemon=True)
            back.start()
            self._forward(near, far)
            back.join()

    def _forward(self, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while (data := source.recv(1 << 16)) and not self.is_cut:
                target.sendall(data)
        for end in (source, target):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


def listed(server: Eureka) -> set[str]:
    apps = send(server.address, "GET", "apps")["applications"]["application"]
    return {"spring" if app["name"] == "SPRING" else one["instanceId"] for app in apps for one in app["instance"]}


@pytest.mark.soak
@pytest.mark.parametrize("original", [False, True], ids=["Quorate", "Spring Cloud"])
def test_each_side_stays_writable_and_they_converge(original: bool, tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        ports = free_ports(2)
        links = [stack.enter_context(contextlib.closing(Link(port))) for port in ports]
        servers = []
        for port, link in zip(ports, reversed(links), strict=True):
            (folder := tmp_path / str(port)).mkdir()
            settings = (f"--eureka.client.service-url.defaultZone={link.url}", "--eureka.instance.hostname=127.0.0.1")
            servers.append(stack.enter_context(Eureka(folder, settings, port, original=original)))
        left, right = servers
        heartbeats: list[tuple[Eureka, str]] = []

        def until(*expected: set[str], ignored: str = "") -> None:
            def matches() -> bool:
                for server, id_ in heartbeats:
                    assert send(server.address, "PUT", f"apps/WEB/{id_}") is not None
                return [listed(server) - {ignored} for server in servers] == list(expected)

            wait_until(matches, TIMEOUT_S, f"the servers list {expected}")

        spring = stack.enter_context(Spring(f"{left.address},{right.address}"))
        register(left.address, "old", leaseInfo=LEASE)
        heartbeats.append((left, "old"))
        until({"spring", "old"}, {"spring", "old"})

        for link in links:
            link.is_cut = True
        heartbeats[:] = [(left, "left"), (right, "right")]
        for server, id_ in heartbeats:
            register(server.address, id_, leaseInfo=LEASE)
        send(left.address, "DELETE", "apps/WEB/old")
        # Spring's client has chosen one of the sides, and its lease may expire on the other.
        until({"left"}, {"old", "right"}, ignored="spring")

        for link in links:
            link.is_cut = False
        until(*[{"spring", "left", "right"}] * 2)

        left.close()
        del servers[0], heartbeats[0]
        register(right.address, "last", vipAddress="last", port={"$": 81, "@enabled": "true"})
        spring.wait_for("last", "http://h:81")
        spring.shut_down()
        until({"left", "right", "last"})
