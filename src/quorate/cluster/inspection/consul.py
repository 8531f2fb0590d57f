"""Reads services and health checks, and changes keys, through the HTTP API of Quorate or of a Consul agent."""

import base64
import ssl
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar
from urllib.parse import quote
from uuid import UUID
from xml.etree import ElementTree

from quorate.clients.registry.errors import RequestRejectedError
from quorate.clients.registry.http import Response, Transport, escaped, parse_addresses, require_registry
from quorate.clients.registry.records import PASSING, STATUSES
from quorate.cluster.inspection.errors import AccessDeniedError
from quorate.cluster.inspection.majority import Majority, Vote
from quorate.cluster.inspection.service_model import CheckInfo, InstanceInfo
from quorate.common.address import join_host_port
from quorate.errors import RemoteProtocolError
from quorate.faults import HELPER

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class ConsulKey:
    """A key of ``/v1/kv``. ``created`` and ``modified`` are indexes, and ``session`` holds its lock, if any."""

    key: str
    value: bytes
    flags: int
    created: int
    modified: int
    session: str


@dataclass(frozen=True, slots=True)
class EurekaInstance:
    """An instance as Eureka's clients see it. ``status`` is Eureka's, such as UP or OUT_OF_SERVICE."""

    application: str
    id: str
    address: str
    status: str
    vip_address: str


class ConsulInspector:
    """A client of Consul's HTTP API. A response is limited to ``clients.registry.http.BODY_MAX`` bytes.

    Each call raises ``UnreachableError`` after ``timeout`` seconds, ``AccessDeniedError`` or ``RequestRejectedError``
    with the server's reason, or ``RemoteProtocolError``. A list omits the entries that the token may not read.
    """

    def __init__(
        self, addresses: str, *, timeout: float = 5.0, tls: ssl.SSLContext | None = None, token: str = ""
    ) -> None:
        self._transport = Transport(parse_addresses(addresses), tls, token, HELPER)
        self._agents = {join_host_port(*one): Transport([one], tls, token, HELPER) for one in self._transport.addresses}
        self._timeout = timeout
        self._majority = Majority()

    async def services(self) -> Sequence[str]:
        """Return the names of all services, sorted."""
        return await self._get("/v1/catalog/services", lambda found: sorted(found or ()))

    async def instances(self, service: str) -> Sequence[InstanceInfo]:
        """Return all instances of a service, healthy or not."""
        path = f"/v1/health/service/{escaped(service)}"
        return await self._get(path, lambda found: [_instance(entry) for entry in found or ()])

    async def checks(self) -> Sequence[CheckInfo]:
        """Return all health checks."""
        return await self._get("/v1/health/state/any", lambda found: [_check(entry) for entry in found or ()])

    async def eureka_instances(self) -> Sequence[EurekaInstance]:
        """Return the instances that most agents list in Eureka's API, which only Quorate's agents serve."""
        _, found = await self._majority.ask(
            self._agents, self._eureka_instances_at, lambda listed: Vote(set(listed)), "apps"
        )
        return found

    async def _eureka_instances_at(self, agent: str) -> Sequence[EurekaInstance]:
        response = await self._request("GET", "/eureka/apps", None, agent=agent)
        try:
            return [_eureka_instance(one) for one in ElementTree.fromstring(response.body).iterfind("*/instance")]
        except ElementTree.ParseError:
            raise RemoteProtocolError("GET /eureka/apps: the response is not Eureka's XML") from None

    async def keys(self, prefix: str = "") -> Sequence[str]:
        """Return the keys with ``prefix``, each cut after the next slash, sorted."""
        query = {"keys": "", "separator": "/"}
        return await self._get(_key_path(prefix), lambda found: sorted(found or ()), query, optional=True)

    async def all_keys(self) -> Sequence[ConsulKey]:
        """Return all keys with their values, as of one moment."""
        query = {"recurse": "", "consistent": ""}
        return await self._get(_key_path(""), lambda found: [_key(one) for one in found or ()], query, optional=True)

    async def key(self, key: str) -> ConsulKey | None:
        """Return a key, or None if it does not exist."""
        return await self._get(_key_path(key), lambda found: _key(found[0]) if found else None, optional=True)

    async def put(self, key: str, value: bytes, index: int, flags: int) -> bool:
        """Set a key if its modify index is ``index``, where 0 means a missing key. A lock on the key is kept.

        The result can be False even though this call has set the key, because the request is retried after a lost
        response.
        """
        response = await self._request("PUT", _key_path(key), {"cas": index, "flags": flags}, value)
        return require_registry(response).json() is True

    async def delete(self, key: str, index: int) -> bool:
        """Delete a key, or return False if its modify index is not ``index``."""
        return require_registry(await self._request("DELETE", _key_path(key), {"cas": index})).json() is True

    async def delete_prefix(self, prefix: str) -> None:
        """Delete all keys with ``prefix``."""
        require_registry(await self._request("DELETE", _key_path(prefix), {"recurse": ""}))

    async def write_nothing(self) -> None:
        """Commit a log entry that changes nothing, by destroying a session that does not exist."""
        await self.destroy_session(str(UUID(int=0)))

    async def destroy_session(self, session: str) -> None:
        """End a session, with the same effects as its expiry."""
        require_registry(await self._request("PUT", f"/v1/session/destroy/{quote(session, safe='')}", None))

    async def _request(
        self, method: str, path: str, query: Mapping[str, object] | None, body: bytes = b"", *, agent: str | None = None
    ) -> Response:
        transport = self._transport if agent is None else self._agents[agent]
        try:
            return await transport.request(method, path, query, body, seconds=self._timeout)
        except RequestRejectedError as error:
            if error.status in (401, 403):
                raise AccessDeniedError(f"Consul denied access: {error}") from None
            raise

    async def _get(
        self, path: str, parse: Callable[[Any], _T], query: Mapping[str, str] | None = None, *, optional: bool = False
    ) -> _T:
        response = await self._request("GET", path, query)
        found = None if optional and response.missing else require_registry(response).json()
        try:
            return parse(found)
        except LookupError, TypeError, ValueError, AttributeError:
            raise RemoteProtocolError(f"GET {path}: the response does not have the form of Consul's API") from None


def _key_path(key: str) -> str:
    return "/v1/kv/" + quote(key, errors="surrogateescape")


def _key(entry: Mapping[str, Any]) -> ConsulKey:
    value = base64.b64decode(entry["Value"] or "")
    return ConsulKey(
        entry["Key"], value, entry["Flags"], entry["CreateIndex"], entry["ModifyIndex"], entry.get("Session", "")
    )


def _eureka_instance(entry: ElementTree.Element) -> EurekaInstance:
    def text(path: str) -> str:
        return entry.findtext(path, "")

    port = text("port[@enabled='true']") or text("securePort[@enabled='true']")
    address = f"{text('hostName')}:{port}" if port else text("hostName")
    return EurekaInstance(
        text("app"), text("instanceId") or text("hostName"), address, text("status"), text("vipAddress")
    )


def _check(entry: Mapping[str, Any]) -> CheckInfo:
    return CheckInfo(
        entry["Name"], entry["Status"], entry["Output"].strip(), entry["Node"], entry["ServiceName"], entry["ServiceID"]
    )


def _instance(entry: Mapping[str, Any]) -> InstanceInfo:
    node, service = entry["Node"], entry["Service"]
    checks = [_check(check) for check in entry["Checks"]]
    statuses = {check.status for check in checks}
    return InstanceInfo(
        service["ID"],
        node["Node"],
        service["Address"] or node["Address"],
        service["Port"],
        next((status for status in STATUSES if status in statuses), PASSING),
        service["Tags"] or (),
        service["Meta"] or {},
        checks,
    )
