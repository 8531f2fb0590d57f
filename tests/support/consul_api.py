"""Calls Consul's API of a registry member that runs in the test process."""

import asyncio
import json
from typing import Any

from tests.support.registry import Member

from quorate.common.net.http.message import Pending, Request, Response


class ConsulApi:
    """Consul's HTTP endpoints on one registry member, called without a socket."""

    def __init__(self, member: Member) -> None:
        self._router = member.component.route

    def send(
        self, method: str, path: str, body: object = None, **query: str
    ) -> tuple[Pending, asyncio.Future[Response]]:
        data = b"" if body is None else json.dumps(body).encode()
        found = self._router(Request(method, f"/v1/{path}", [*query.items()], {}, data, ("10.0.0.5", 1)))
        assert isinstance(found, Pending)
        future: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        found.attach(future.set_result)
        return found, future

    async def request(self, host: str, method: str, path: str, body: object = None) -> Any:
        """Send a request from a client on ``host``, expect status 200, and return the JSON body."""
        data = b"" if body is None else json.dumps(body).encode()
        found = self._router(Request(method, f"/v1/{path}", [], {}, data, (host, 1)))
        if not isinstance(found, Response):
            future: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
            found.attach(future.set_result)
            found = await future
        assert found.status == 200, found.body
        return json.loads(found.body) if found.body else None

    async def register(self, port: int) -> None:
        entry = {"Node": "host", "Address": "10.0.0.5", "Service": {"Service": "web", "Port": port}}
        _, future = self.send("PUT", "catalog/register", entry)
        assert (await future).status == 200


def index_of(response: Response) -> int:
    return int(dict(response.headers)["X-Consul-Index"])


def ports(response: Response) -> list[int]:
    return [one["Service"]["Port"] for one in json.loads(response.body)]
