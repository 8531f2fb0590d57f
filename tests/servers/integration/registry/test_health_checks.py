"""Every kind of health check that a registry process runs, with and without TLS, against real servers."""

import socket
import ssl
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.error import HTTPError

import grpc
import pytest
import trustme
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until
from tests.support.registry_nodes import RegistryNode, RegistryNodes

pytestmark = pytest.mark.slow

SKIP = {"TLSSkipVerify": True}
NAME = {"TLSServerName": "web.example"}
TLS = {"GRPCUseTLS": True}
REJECTED = "the certificate is not accepted"

# "trusted" has a certificate for its IP address, "named" one for web.example, and "unknown" one from an unknown CA.
CASES: dict[str, tuple[dict[str, Any], str, str]] = {
    "http": ({"HTTP": "http://{http_plain}/200"}, "passing", "200 OK"),
    "http-by-name": ({"HTTP": "http://localhost:{http_port}/200"}, "passing", "200 OK"),
    "http-429": ({"HTTP": "http://{http_plain}/429"}, "warning", "429"),
    "http-500": ({"HTTP": "http://{http_plain}/500"}, "critical", "500"),
    "http-to-https": ({"HTTP": "http://{http_plain}/302?https://{http_trusted}/200"}, "passing", "200 OK"),
    "https": ({"HTTP": "https://{http_trusted}/200"}, "passing", "200 OK"),
    "https-500": ({"HTTP": "https://{http_trusted}/500"}, "critical", "500"),
    "https-server-name": ({"HTTP": "https://{http_named}/200", **NAME}, "passing", "SNI web.example"),
    "https-wrong-host": ({"HTTP": "https://{http_named}/200"}, "critical", REJECTED),
    "https-wrong-server-name": ({"HTTP": "https://{http_trusted}/200", **NAME}, "critical", REJECTED),
    "https-unknown-authority": ({"HTTP": "https://{http_unknown}/200"}, "critical", REJECTED),
    "https-skip-verify": ({"HTTP": "https://{http_unknown}/200", **SKIP}, "passing", "200 OK"),
    "https-skip-verify-sni": ({"HTTP": "https://{http_unknown}/200", **SKIP, **NAME}, "passing", "SNI web.example"),
    "https-never-offers-h2": ({"HTTP": "https://{http_trusted}/200", **TLS}, "passing", "ALPN None"),
    "https-to-plain-port": ({"HTTP": "https://{http_plain}/200", **SKIP}, "critical", ""),
    "grpc": ({"GRPC": "{grpc_plain}"}, "passing", "success"),
    "grpc-not-serving": ({"GRPC": "{grpc_plain}/bills"}, "critical", "not serving"),
    "grpc-to-tls-port": ({"GRPC": "{grpc_trusted}"}, "critical", ""),
    "grpcs": ({"GRPC": "{grpc_trusted}", **TLS}, "passing", "success"),
    "grpcs-not-serving": ({"GRPC": "{grpc_trusted}/bills", **TLS}, "critical", "not serving"),
    "grpcs-server-name": ({"GRPC": "{grpc_named}", **TLS, **NAME}, "passing", "success"),
    "grpcs-wrong-host": ({"GRPC": "{grpc_named}", **TLS}, "critical", REJECTED),
    "grpcs-unknown-authority": ({"GRPC": "{grpc_unknown}", **TLS}, "critical", REJECTED),
    "grpcs-skip-verify": ({"GRPC": "{grpc_unknown}", **TLS, **SKIP}, "passing", "success"),
    "grpcs-to-plain-port": ({"GRPC": "{grpc_plain}", **TLS, **SKIP}, "critical", ""),
    "tcp": ({"TCP": "{http_plain}"}, "passing", "Success"),
    "tcp-to-tls-port": ({"TCP": "{grpc_trusted}"}, "passing", "Success"),
    "tcp-closed-port": ({"TCP": "{closed}"}, "critical", "refused"),
    "tcp-tls": ({"TCP": "{http_trusted}", "TCPUseTLS": True}, "passing", "Success"),
    "tcp-tls-unknown-authority": ({"TCP": "{http_unknown}", "TCPUseTLS": True}, "critical", REJECTED),
    "h2ping": ({"H2PING": "{grpc_trusted}"}, "passing", "success"),
    "h2ping-unknown-authority": ({"H2PING": "{grpc_unknown}"}, "critical", REJECTED),
    "h2ping-plain": ({"H2PING": "{grpc_plain}", "H2PingUseTLS": False}, "passing", "success"),
    "h2ping-to-http1": ({"H2PING": "{http_plain}", "H2PingUseTLS": False}, "critical", ""),
    "script": ({"Args": ["echo", "fine"]}, "passing", "fine"),
    "script-fails": ({"Args": ["sh", "-c", "echo broken; exit 2"]}, "critical", "broken"),
}
"""The check's definition, its expected status, and a part of its output."""


class Handler(BaseHTTPRequestHandler):
    """Responds with the status in the path and the Location in the query. The body shows the SNI and ALPN values."""

    def do_GET(self) -> None:
        status, _, location = self.path[1:].partition("?")
        alpn = self.connection.selected_alpn_protocol() if isinstance(self.connection, ssl.SSLSocket) else None
        self.send_response(int(status))
        self.send_header("Location", location)
        self.end_headers()
        self.wfile.write(f"SNI {getattr(self.connection, 'sni', None)} ALPN {alpn}".encode())

    def log_message(self, *arguments: object) -> None:
        """Requests are not logged."""


class HttpServer(ThreadingHTTPServer):
    request_queue_size = socket.SOMAXCONN

    def handle_error(self, *arguments: object) -> None:
        """Some checks fail their handshake on purpose."""


def serve_http(stack: ExitStack, certificate: trustme.LeafCert | None) -> str:
    server = stack.enter_context(HttpServer(("127.0.0.1", 0), Handler))
    if certificate is not None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        certificate.configure_cert(context)
        context.set_alpn_protocols(["h2", "http/1.1"])
        context.sni_callback = lambda connection, name, _: setattr(connection, "sni", name)
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    stack.callback(server.shutdown)
    return f"127.0.0.1:{server.server_port}"


def serve_grpc(stack: ExitStack, certificate: trustme.LeafCert | None) -> str:
    server = grpc.server(stack.enter_context(ThreadPoolExecutor(2)))
    servicer = health.HealthServicer()
    servicer.set("bills", health_pb2.HealthCheckResponse.NOT_SERVING)
    health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
    if certificate is None:
        port = server.add_insecure_port("127.0.0.1:0")
    else:
        pair = certificate.private_key_pem.bytes(), certificate.cert_chain_pems[0].bytes()
        port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair]))
    server.start()
    stack.callback(lambda: server.stop(None).wait())
    return f"127.0.0.1:{port}"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegistryNode]:
    """Yield a registry process that runs all checks in CASES."""
    folder, authority = tmp_path_factory.mktemp("checks"), trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    certificates = {
        "plain": None,
        "trusted": authority.issue_cert("127.0.0.1"),
        "named": authority.issue_cert("web.example"),
        "unknown": trustme.CA().issue_cert("127.0.0.1"),
    }
    nodes = RegistryNodes(folder, settings={"enable_script_checks": True})
    (node,) = nodes.nodes
    node.process.command[:0] = ["env", f"SSL_CERT_FILE={folder / 'ca.pem'}"]
    with ExitStack() as stack:
        addresses = {"closed": f"127.0.0.1:{free_ports(1)[0]}"}
        for name, certificate in certificates.items():
            addresses[f"http_{name}"] = serve_http(stack, certificate)
            addresses[f"grpc_{name}"] = serve_grpc(stack, certificate)
        addresses["http_port"] = addresses["http_plain"].rpartition(":")[2]
        stack.enter_context(nodes)
        for name, (definition, _, _) in CASES.items():
            check = {
                key: value.format(**addresses) if type(value) is str else value for key, value in definition.items()
            }
            node.request("PUT", "/v1/agent/service/register", {"Name": name, "Check": {**check, "Interval": "1s"}})
        yield node
    output = node.process.output()
    assert "Traceback" not in output, output


@pytest.mark.parametrize("name", CASES)
def test_check_reports_the_state_of_its_server(node: RegistryNode, name: str) -> None:
    def check() -> Any:
        return node.request("GET", "/v1/agent/checks")[f"service:{name}"]

    wait_until(lambda: bool(check()["Output"]), TIMEOUT_S, "the check has run")
    _, status, output = CASES[name]
    found = check()
    assert (found["Status"], output in found["Output"]) == (status, True), found["Output"]


@pytest.mark.parametrize("definition", [{"UDP": "127.0.0.1:1"}, {"OSService": "web"}])
def test_unsupported_check_types_are_rejected(node: RegistryNode, definition: dict[str, Any]) -> None:
    with pytest.raises(HTTPError) as raised:
        node.request("PUT", "/v1/agent/service/register", {"Name": "other", "Check": {**definition, "Interval": "1s"}})
    with raised.value as response:
        assert response.code == 400
