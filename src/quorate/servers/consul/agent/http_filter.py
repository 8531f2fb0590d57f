"""The ``http_config`` block: blocked endpoints, the networks that may write, and extra response headers."""

from ipaddress import ip_address, ip_network
from typing import Final

from quorate.common.net.http.message import Pending, Request, Response, Router, StreamingResponse
from quorate.servers.consul.config.model import HttpConfig

_READS: Final = ("GET", "OPTIONS")


def apply_http_config(config: HttpConfig, router: Router) -> Router:
    """Wrap ``router`` with the effects of ``config``."""
    if not any(config):
        return router
    writers = [ip_network(network, strict=False) for network in config.allow_write_http_from]
    headers = tuple(config.response_headers.items())

    def may_write(host: str) -> bool:
        try:
            address = ip_address(host)
        except ValueError:
            return False
        return any(address in network for network in writers)

    def with_headers(response: Response) -> Response:
        if isinstance(response, StreamingResponse):
            response.headers = headers
            return response
        # Return a copy, because the response may be shared with other clients.
        return Response(response.status, response.body, response.content_type, response.headers + headers)

    def route(request: Request) -> Response | Pending:
        if request.path.startswith(config.block_endpoints):
            return with_headers(Response(403, b"Endpoint is blocked by agent configuration"))
        if writers and request.method not in _READS and not may_write(request.peer[0]):
            return with_headers(Response(403, b"Access is restricted"))
        result = router(request)
        return with_headers(result) if isinstance(result, Response) else result.then(with_headers)

    return route
