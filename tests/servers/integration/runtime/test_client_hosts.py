"""The check of a client's host, which may need DNS, as the last step of a TLS handshake."""

import asyncio
import ssl
from typing import Any

import pytest
import trustme
from tests.servers.integration.runtime.harness import Harness, Recorder, harness

from quorate.common.security.tls_settings import REQUIRED, PemFiles
from quorate.common.time_units import HOUR, SECOND
from quorate.runtime.net import tls_stream
from quorate.runtime.net.client_hosts import check_client_host
from quorate.runtime.tls.context import PemSource, Tls, accepting, connecting

pytestmark = pytest.mark.slow

__all__ = ["harness"]

PORT = Tls(PemSource(PemFiles("", "", "")))


@pytest.mark.parametrize(
    ("names", "address", "admitted"),
    [
        (["listed.example"], "10.0.0.1", True),
        (["10.0.0.1"], "10.0.0.1", True),
        (["10.0.0.2", "localhost"], "127.0.0.1", True),
        (["10.0.0.2", "localhost"], "10.0.0.1", False),
        (["*.0.0.1", "*.localhost"], "127.0.0.1", False),
        ([], "127.0.0.1", False),
    ],
)
def test_certificate_names_a_listed_or_its_own_host(names: list[str], address: str, admitted: bool) -> None:
    certificate = {"subjectAltName": [("DNS", name) for name in names]}
    check = check_client_host(PORT, lambda: ["listed.example"], certificate, address)
    if admitted:
        asyncio.run(check)
    else:
        with pytest.raises(ssl.SSLError, match=f"or a name of its own address {address}"):
            asyncio.run(check)


@pytest.mark.parametrize("outcome", ["admitted", "refused", "timed out"])
def test_handler_gets_nothing_before_the_check_passes(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, outcome: str
) -> None:
    monkeypatch.setattr(tls_stream, "HANDSHAKE_TIMEOUT", 2 * SECOND if outcome == "timed out" else 1 * HOUR)
    authority, contexts = trustme.CA(), (accepting(REQUIRED), connecting())
    for context in contexts:
        authority.configure_trust(context)
        authority.issue_cert("127.0.0.1").configure_cert(context)
    verdict: asyncio.Future[None] = harness.loop.create_future()
    checked: list[str] = []

    async def check(certificate: dict[str, Any], address: str) -> None:
        checked.append(address)
        await verdict

    harness.env = harness.real.secured(*contexts, check_client=check)
    client, server = Recorder(), Recorder()
    listener = harness.env.listen("127.0.0.1", 0, lambda: server)
    harness.env.connect(*listener.address, client, 20 * SECOND)
    harness.until(lambda: checked and client.events)
    listener.close()
    client.connection.write(b"early")
    client.connection.close()  # as the smaller sid does on the election port
    if outcome == "admitted":
        harness.loop.call_soon(verdict.set_result, None)
    elif outcome == "refused":
        harness.loop.call_soon(verdict.set_exception, PORT.wrong_host([], []))
    harness.until(lambda: client.reason and verdict.done() and (server.reason or not server.events))
    assert checked == ["127.0.0.1"]
    assert (bool(server.events), bytes(server.data)) == ((True, b"early") if outcome == "admitted" else (False, b""))
