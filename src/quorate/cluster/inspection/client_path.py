"""Probes each service for ``quorate status`` by acting as a new client, without changing any user data.

The members' own reports cover only the problems that they know of. These probes connect to the advertised addresses to
find the other problems, and also work with the original servers. A probe's write passes through the same checks and the
same log as an application's write, but changes nothing.
"""

import asyncio
import os
import secrets
import ssl
from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import Final, NamedTuple

from quorate.cluster.inspection.errors import AccessDeniedError, NotFoundError
from quorate.errors import MissingExtraError, QuorateError


class ClientTarget(NamedTuple):
    """A serving member to probe. ``credentials`` come from ``Service.credentials``. ``timeout`` is in seconds."""

    service: str
    role: str
    address: str
    tls: ssl.SSLContext | None
    credentials: Mapping[str, str]
    timeout: float
    redis_password: str
    """The password of the Redis servers, which need not be that of their sentinels."""


def try_clients(targets: Sequence[ClientTarget]) -> list[QuorateError | None]:
    """Probe each member as a client, and return one error or None for each.

    An ``AccessDeniedError`` or an ``UnavailableFeatureError`` says nothing about the member's health.
    """

    async def attempt(target: ClientTarget) -> QuorateError | None:
        try:
            if target.service in _PROBES:
                await _PROBES[target.service](target)
        except QuorateError as error:
            return error
        return None

    async def attempt_all() -> list[QuorateError | None]:
        return await asyncio.gather(*map(attempt, targets))

    return asyncio.run(attempt_all())


def _unused_key() -> str:
    return f"quorate-status-{secrets.token_hex(16)}"


# Each probe imports its own client, because loading all of them would take longer than the probes.


async def _zookeeper(target: ClientTarget) -> None:
    from quorate.cluster.inspection.zookeeper import ZooKeeperClient

    found = target.credentials
    login = [("sasl", f"{found['user']}:{found['password']}".encode())] if "password" in found else []
    async with ZooKeeperClient(target.address, tls=target.tls, credentials=login, timeout=target.timeout) as client:
        await client.write_nothing()


async def _kv(target: ClientTarget) -> None:
    from quorate.clients.kv import absent
    from quorate.clients.kv.aio import Client
    from quorate.faults import HELPER

    async with Client(target.address, timeout=target.timeout, tls=target.tls, name=HELPER) as client:
        await client.commit([absent(_unused_key())], [])


async def _consul(target: ClientTarget) -> None:
    from quorate.cluster.inspection.consul import ConsulInspector

    token = target.credentials.get("token") or os.environ.get("CONSUL_HTTP_TOKEN", "")
    await ConsulInspector(target.address, timeout=target.timeout, tls=target.tls, token=token).write_nothing()


async def _kafka(target: ClientTarget) -> None:
    from quorate.cluster.inspection.kafka import Login, probe

    if target.role == "broker":
        found = target.credentials
        login = Login(found["mechanism"], found["user"], found["password"]) if "password" in found else None
        # Double the timeout, because ``Connections`` limits each request to half of its timeout.
        with closing(probe.NewClient(target.address, target.tls, login, 2 * target.timeout)) as connections:
            await probe.run(connections)


async def _sentinel(target: ClientTarget) -> None:
    from quorate.cluster.inspection.sentinel import SentinelInspector

    password = target.credentials.get("password", "")
    sentinel = SentinelInspector(target.address, timeout=target.timeout, tls=target.tls, password=password)
    denied = None
    for master in await sentinel.masters():
        try:
            await _redis(target._replace(role="master", address=master.address))
        except AccessDeniedError as error:
            denied = error
    if denied:
        raise denied


async def _redis(target: ClientTarget) -> None:
    from quorate.cluster.inspection.sentinel import SentinelInspector

    async def write(password: str) -> None:
        client = SentinelInspector(target.address, timeout=target.timeout, tls=target.tls, password=password)
        # This write changes nothing, because XX sets only an existing key. Redis still checks its memory, its disk and
        # its replicas before it looks for the key.
        await client.execute(target.address, ("SET", _unused_key(), "", "XX"))

    if target.role == "master":
        try:
            await write(target.redis_password)
        except AccessDeniedError:
            await write(os.environ.get("REDISCLI_AUTH", ""))


async def _postgres(target: ClientTarget) -> None:
    from quorate.cluster.inspection.postgres import execute

    if not target.credentials.keys() >= {"user", "password", "database"}:
        raise AccessDeniedError(f"the login of PostgreSQL at {target.address} is not known")
    # This changes the catalog, so the commit waits for the disk and for synchronous standbys.
    write = "create temporary table quorate_status () on commit drop"
    try:
        await asyncio.to_thread(execute, target.address, target.credentials, write, target.timeout)
    except NotFoundError as error:
        # Raise AccessDeniedError, so that a missing psql does not count as a failure of the server.
        raise AccessDeniedError(str(error)) from None


async def _mysql(target: ClientTarget) -> None:
    from quorate.cluster.inspection.mysql import check_writable

    if "user" not in target.credentials:
        raise AccessDeniedError(f"the login of MySQL at {target.address} is not known")
    try:
        await asyncio.to_thread(check_writable, target.address, target.credentials, target.timeout)
    except MissingExtraError as error:
        # Raise AccessDeniedError, so that a missing driver does not count as a failure of the server.
        raise AccessDeniedError(str(error)) from None


_PROBES: Final = {
    "zookeeper": _zookeeper,
    "kv": _kv,
    "consul": _consul,
    "kafka": _kafka,
    "sentinel": _sentinel,
    "redis": _redis,
    "postgres": _postgres,
    "mysql": _mysql,
}
