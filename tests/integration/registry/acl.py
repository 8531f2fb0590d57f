"""The ACL settings that the token tests share, and an HTTP request that carries a token."""

import http.client
import json

ACL = """[acl.tokens]
initial_management = "secret"
[acl.tokens.reader]
secret = "look"
rules = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'
[acl.tokens.web]
secret = "other"
rules = 'service_prefix "web" { policy = "write" } node_prefix "" { policy = "read" }'
"""


def send_request(address: str, method: str, path: str, body: object, token: str = "secret") -> tuple[int, bytes]:
    connection = http.client.HTTPConnection(address, timeout=30)
    try:
        connection.request(method, path, json.dumps(body), {"X-Consul-Token": token})
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()
