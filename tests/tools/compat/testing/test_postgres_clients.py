"""pgx, node-postgres and JDBC get PostgreSQL's faults, and can use their connection after an error."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from tests.servers.compat.sentinel.clients.building import MAVEN, NPM, build
from tests.support import databases
from tests.support.processes import QUICK_JAVA

from quorate.testing import Cluster, PostgresService

OPERATIONS = {"statement": "INSERT", "transaction": "COMMIT", "batch": "INSERT", "copy": "COPY"}
CLIENTS = {
    "go": (["go", "build", "-buildvcs=false", "-o", "writer", "."], ["./writer"], list(OPERATIONS)),
    "node": (NPM, ["node", "writer.mjs"], ["statement", "transaction"]),
    "java": (MAVEN, ["java", *QUICK_JAVA, "-cp", "jars/*", "Writer.java"], list(OPERATIONS)),
}
pytestmark = pytest.mark.compat


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresService]:
    if reason := databases.why_no_postgres():
        pytest.skip(reason)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", databases.path_with_postgres())
        with Cluster(postgres=1) as cluster:
            yield cluster.postgres


@pytest.mark.parametrize("language", CLIENTS)
def test_an_error_writes_nothing_and_a_lost_response_writes(server: PostgresService, language: str) -> None:
    builder, program, ways = CLIENTS[language]
    folder = build(language, builder, name="postgres", source=Path(__file__).with_name("postgres_clients"))
    server.reset()
    with psycopg.connect(server.url, autocommit=True) as connection:
        for way in ways:
            connection.execute(f"create table by_{way} (id int)".encode())
            server.faults.error(OPERATIONS[way], "serialization_failure", table=f"by_{way}")
            # JDBC names a statement from its fifth execution on.
            server.faults.drop_response(OPERATIONS[way], table=f"by_{way}", skip=6)
        output = subprocess.check_output([*program, *ways], cwd=folder, env=os.environ | server.env(), text=True)
        assert output.split() == ["40001", *["ok"] * 6, "lost"] * len(ways)
        assert [connection.execute(f"table by_{way}".encode()).rowcount for way in ways] == [7] * len(ways)
