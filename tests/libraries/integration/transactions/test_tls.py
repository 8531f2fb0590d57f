"""The coordinator's own connections are never less protected than those of the application."""

import asyncio
import shutil
import ssl
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
import trustme
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import create_async_engine
from tests.libraries.support.bank import TRANSACTION_TIMEOUT
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.certificates import issue
from tests.support.databases import Postgres, Server, XaServer, xa_server

from quorate import transactions
from quorate.transactions import ConfigurationError
from quorate.transactions.sync import Coordinator

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("servers")]

OPTIONS: dict[str, Any] = {"sweep_every": None, "timeout": TRANSACTION_TIMEOUT}


def certify(server: Server) -> tuple[str, str]:
    """Write ca.pem to the server's folder, and return the paths of a certificate and its key."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(server.folder / "ca.pem")
    cert, key = issue(authority, server.folder, "server")
    Path(key).chmod(0o600)
    shutil.chown(key, server.folder.owner())
    return cert, key


@pytest.fixture(scope="module")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Postgres]:
    server = Postgres(tmp_path_factory.mktemp("tls") / "postgres")
    cert, key = certify(server)
    server.settings |= {"ssl": "on", "ssl_cert_file": cert, "ssl_key_file": key}
    with server:
        yield server


@pytest.fixture(scope="module")
def mysql(tmp_path_factory: pytest.TempPathFactory) -> Iterator[XaServer]:
    server = xa_server(tmp_path_factory.mktemp("tls") / "mysql")
    cert, key = certify(server)
    server.settings |= {"ssl-cert": cert, "ssl-key": key}
    with server:
        yield server


async def enlist_async(participant: Any, url: str, arguments: dict[str, Any]) -> None:
    engine = create_async_engine(url, connect_args=arguments)
    try:
        async with transactions.Coordinator(MemoryLog(), [participant], **OPTIONS) as made, made.transaction() as tx:
            await tx.enlist(engine)
    finally:
        await engine.dispose()


def enlist(participant: Any, url: str, arguments: dict[str, Any]) -> None:
    engine = create_engine(url, connect_args=arguments)
    with Coordinator(MemoryLog(), [participant], **OPTIONS) as made, made.transaction() as tx:
        tx.enlist(engine)
    engine.dispose()


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg", "pymysql", "aiomysql", "asyncmy"])
@pytest.mark.parametrize("has_the_settings", [False, True])
def test_participant_needs_the_tls_settings_of_the_engine(
    postgres: Postgres, mysql: XaServer, driver: str, has_the_settings: bool
) -> None:
    ca = str((mysql if "my" in driver else postgres).folder / "ca.pem")
    arguments: dict[str, Any] = {"ssl": ssl.create_default_context(cafile=ca)}
    if "my" in driver:
        url = mysql.url.replace("pymysql", driver)
        participant = mysql.participant("stock", **(arguments if has_the_settings else {}))
    else:
        url = postgres.url.replace("psycopg", driver)
        settings = f"?sslmode=verify-full&sslrootcert={ca}" if has_the_settings else ""
        participant = transactions.Postgres("orders", url + settings)
        arguments = {"sslmode": "verify-full", "sslrootcert": ca} if driver == "psycopg" else arguments
    with nullcontext() if has_the_settings else pytest.raises(ConfigurationError, match="verifies the server's host"):
        if driver in ("psycopg", "pymysql"):
            enlist(participant, url, arguments)
        else:
            asyncio.run(enlist_async(participant, url, arguments))


def test_optional_tls_demands_nothing(postgres: Postgres, mysql: XaServer) -> None:
    enlist(mysql.participant("stock", ssl_disabled=True), mysql.url, {})
    plain = f"{postgres.conninfo} sslmode=disable"
    enlist(transactions.Postgres("orders", plain), postgres.url, {})
    asyncio.run(enlist_async(transactions.Postgres("orders", plain), postgres.url.replace("psycopg", "asyncpg"), {}))


def test_asyncio_coordinator_encrypts_by_default(mysql: XaServer) -> None:
    async def cipher() -> Any:
        async with (
            transactions.Coordinator(MemoryLog(), [mysql.participant("stock")], **OPTIONS) as coordinator,
            coordinator.transaction() as tx,
            (await tx.enlist("stock")).cursor() as cursor,
        ):
            await cursor.execute("show status like 'Ssl_cipher'")
            return (await cursor.fetchone())[1]

    assert asyncio.run(cipher())
