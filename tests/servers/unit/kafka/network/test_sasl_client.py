"""The client side of SCRAM checks the server's first message before it computes anything."""

import pytest

from quorate.servers.kafka.client.login import Login
from quorate.servers.kafka.client.sasl_client import client_exchange


@pytest.mark.parametrize(
    ("challenge", "message"),
    [
        (b"r=other,s=c2FsdA==,i=4096", "does not start with the client nonce"),
        (b"r=nonce1,s=c2FsdA==,i=0", "asks for 0 iterations"),
        (b"r=nonce1,s=c2FsdA==,i=1000001", "asks for 1000001 iterations, expected 1 to 1000000"),
    ],
)
def test_an_invalid_challenge_is_refused(challenge: bytes, message: str) -> None:
    exchange = client_exchange(Login("SCRAM-SHA-256", "alice", "secret"), "nonce")
    next(exchange)
    with pytest.raises(PermissionError, match=message):
        exchange.send(challenge)
