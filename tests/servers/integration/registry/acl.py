"""The tokens that the token tests share, and an HTTP request that carries a token."""

import http.client
import json

from tests.support.limits import TIMEOUT_S
from tests.support.registry_nodes import create_token

ROOT = "secret"
READER, WEB = (f"00000000-0000-0000-0000-00000000000{digit}" for digit in "ab")


def create_tokens(address: str) -> None:
    """Create ``READER`` and ``WEB``."""
    for secret, prefix, policy in ((READER, "", "read"), (WEB, "web", "write")):
        rules = f'service_prefix "{prefix}" {{ policy = "{policy}" }} node_prefix "" {{ policy = "read" }}'
        create_token(address, ROOT, secret, rules)


def send_request(address: str, method: str, path: str, body: object, token: str = ROOT) -> tuple[int, bytes]:
    connection = http.client.HTTPConnection(address, timeout=TIMEOUT_S)
    try:
        connection.request(method, path, json.dumps(body), {"X-Consul-Token": token})
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()
