"""The services of ``quorate up --upstream``, whose servers run elsewhere. One proxy stands for each of them.

Before the proxies start, each address gets one request that only reads, so that a mistake is reported at once.
"""

import os
import re
import socket
import ssl
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from quorate.cluster import launcher
from quorate.cluster.data_dir import DataFolder
from quorate.cluster.member import MemberSpec
from quorate.cluster.services import HOST, SERVICES, http, mysql, postgres
from quorate.common.address import join_host_port, split_host_port
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.servers.sentinel.protocol.resp import command

_TIMEOUT: Final = 10 * SECOND
_RESPONSE_MAX: Final = 1 << 20
_QUESTIONS: Final = {
    "kafka": (b"\0\0\0\x11\0\x12\0\0\0\0\0\x01\0\x07quorate", rb"\A\0...\0\0\0\x01"),  # ApiVersions, version 0
    "zookeeper": (b"srvr", rb"\A(Zookeeper version|This ZooKeeper|srvr is not executed)"),
    "consul": (b"GET /v1/status/leader HTTP/1.0\r\nUser-Agent: quorate\r\n\r\n", rb"\AHTTP/1\.. (200|403|500) "),
    "redis": (command("INFO", "server"), rb"_mode:standalone"),
    "sentinel": (command("INFO", "server"), rb"_mode:sentinel"),
    "postgres": (postgres.SERVICE.probes[0].request, rb"\A[RE]\0\0"),
    "mysql": (b"", mysql.GREETING),
    "http": (http.PROBE, rb"\AHTTP/1\."),
}
"""For each service, a read-only request and a pattern that the response must match."""
_RESP_LOGIN: Final = {"password": "REDIS_PASSWORD"}
_LOGINS: Final = {
    "kafka": {"mechanism": "KAFKA_SASL_MECHANISM", "user": "KAFKA_SASL_USERNAME", "password": "KAFKA_SASL_PASSWORD"},
    "zookeeper": {"user": "ZOOKEEPER_USERNAME", "password": "ZOOKEEPER_PASSWORD"},
    "consul": {"token": "CONSUL_HTTP_TOKEN"},
    "redis": _RESP_LOGIN,
    "sentinel": _RESP_LOGIN,
    "postgres": {"user": "PGUSER", "password": "PGPASSWORD", "database": "PGDATABASE"},
    "mysql": {"user": "MYSQL_USER", "password": "MYSQL_PWD", "database": "MYSQL_DATABASE"},
    "http": {},
}
"""The variables from which Quorate's helpers take their credentials. They are those that ``quorate run`` sets."""
_MASTER: Final = re.compile(rb"^master\d+:name=([^,]*),status=[^,]*,address=([^,]*):(\d+)", re.MULTILINE)


class Upstream:
    """The upstream servers. ``servers`` contains their addresses by service.

    The constructor contacts each server, and raises UsageError if one does not respond as expected.
    """

    def __init__(self, servers: Mapping[str, Sequence[str]]) -> None:
        self._addresses = dict(servers)
        self._master_name = ""
        for service, addresses in servers.items():
            for address in addresses:
                _request(service, address, *_QUESTIONS[service])
        if "sentinel" in servers:
            self._master_name, master = _master(servers["sentinel"][0])
            if not servers.get("redis"):
                _request("redis", master, *_QUESTIONS["redis"], "--upstream sentinel: its master")
                self._addresses["redis"] = [master]

    def proxies(self, folder: DataFolder) -> list[MemberSpec]:
        """Return one member for each service."""
        members = []
        for name, addresses in self._addresses.items():
            key = SERVICES[name].endpoints[name]
            port = folder.ports[name][0][key]
            login = {field: value for field, variable in _LOGINS[name].items() if (value := os.getenv(variable))}
            if name == "postgres":
                user = login.get("user", postgres.USER)
                login = {"user": user, "password": "", "database": user, **login}
            elif name == "mysql":
                login = {"user": mysql.USER, "password": "", "database": "", **login}
            proxy = MemberSpec(
                name,
                1,
                folder.create_member(name, 1),
                launcher.python("quorate.faults.proxy", name, str(port), *addresses),
                ports={key: port},
                endpoints={name: f"{HOST}:{port}"},
                credentials=login,
                upstream=addresses,
                master_name=self._master_name if name == "sentinel" else "",
            )
            members.append(proxy)
        return members


def _master(sentinel: str) -> tuple[str, str]:
    """Return the name and the address of the master in ``$REDIS_SENTINEL_MASTER``, or else of the only master."""
    info = _request("sentinel", sentinel, command("INFO", "sentinel") + command("PING"), rb"\+PONG\r\n")
    masters = {name.decode(): join_host_port(host.decode(), int(port)) for name, host, port in _MASTER.findall(info)}
    name = os.getenv("REDIS_SENTINEL_MASTER") or ",".join(masters)
    if name not in masters:
        raise UsageError(
            f"--upstream sentinel: {sentinel} monitors {', '.join(sorted(masters)) or 'no master'}; "
            "name one of its masters in $REDIS_SENTINEL_MASTER"
        )
    return name, masters[name]


def _request(service: str, address: str, request: bytes, expected: bytes, source: str = "") -> bytes:
    """Send a request, and return the response as soon as it matches ``expected``. Raises UsageError."""
    where = f"{source or f'--upstream {service}:'} {address}"
    if service in ("redis", "sentinel") and (password := os.getenv("REDIS_PASSWORD")):
        request = command("AUTH", password) + request
    try:
        connection = socket.create_connection(split_host_port(address), _TIMEOUT / SECOND)
    except (OSError, UnicodeError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        raise UsageError(f"{where} cannot be reached: {reason.lower()}") from None
    response = b""
    with connection, suppress(OSError):
        connection.sendall(request)
        while len(response) < _RESPONSE_MAX and (data := connection.recv(_RESPONSE_MAX)):
            response += data
            if re.search(expected, response, re.DOTALL):
                return response
            if re.search(rb"(?m)^-(NOAUTH|WRONGPASS)", response):
                raise UsageError(f"{where} requires its password in $REDIS_PASSWORD")
            if mode := re.search(rb"_mode:(\w+)\r", response):
                kind = {b"cluster": "a node of a Redis Cluster, which is not supported", b"sentinel": "a sentinel"}
                raise UsageError(f"{where} is {kind.get(mode[1], 'a Redis server')}, expected {service}")
    if _uses_tls(address):
        raise UsageError(f"{where} uses TLS, which the proxy does not support; give it a port without TLS")
    raise UsageError(f"{where} does not respond as {service} does; check the port")


def _uses_tls(address: str) -> bool:
    """Return whether the server presents a TLS certificate. No CA is trusted, so a verification error means yes."""
    try:
        with socket.create_connection(split_host_port(address), _TIMEOUT / SECOND) as connection:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(connection, server_hostname="upstream").close()
    except OSError as error:
        return isinstance(error, ssl.SSLCertVerificationError)
    return True
