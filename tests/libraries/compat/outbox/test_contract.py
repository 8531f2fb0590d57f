"""The examples of outbox-contract.md, with real databases, the relay and a Kafka broker."""

import re
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml
from tests.libraries.support.outboxes import Database
from tests.servers.compat.sentinel.clients.building import MAVEN, build
from tests.support import databases
from tests.support.limits import TIMEOUT_S
from tests.support.processes import QUICK_JAVA, ROOT, ServerProcess, wait_until
from tests.support.snippets import DOCS, snippet

from quorate.testing import Cluster, KafkaService

pytestmark = pytest.mark.compat

PAGE = "fix/outbox-contract.md"
EXAMPLES = ROOT / "examples/outbox_contract"
SOURCE = Path(__file__).with_name("contract")
TOPIC = "outbox.event.order"
ORDERS = (1, 2)
CHANGES = [(order, rf"{number} C:\\temp\101 北京市朝阳区 🙂") for number in range(100) for order in ORDERS]
"""The addresses have only escapes that are valid in ``bytea``, so a payload bound as a string would change silently."""
RECORD_HISTORY = "insert into history (order_id, address) values (new.id, new.address)"


@pytest.fixture
def kafka() -> Iterator[KafkaService]:
    with Cluster(kafka=1) as cluster:
        cluster.kafka.create_topic(TOPIC, 3)
        yield cluster.kafka


@pytest.fixture
def database(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Database]:
    """Yield the page's tables. A trigger records the real order of the updates in the table ``history``."""
    if reason := databases.why_no_postgres() or databases.why_no_mariadb():
        pytest.skip(reason)
    trigger = "create trigger history after update on orders for each row"
    if request.param == "postgresql":
        server: databases.Postgres | databases.XaServer = databases.Postgres(tmp_path / "database")
        history = [
            f"create function record() returns trigger language plpgsql as 'begin {RECORD_HISTORY}; return null; end'",
            f"{trigger} execute function record()",
        ]
    else:
        server = databases.xa_server(tmp_path / "database", {"character-set-server": "utf8mb4"})
        history = [f"{trigger} {RECORD_HISTORY}"]
    with server, Database(server).tables() as database:
        orders, labels = snippet(PAGE, "create table orders", "sql").splitlines()
        database.run(orders, labels, labels.replace("labels", "history"), *history)
        database.run(*(f"insert into orders values ({order}, '')" for order in ORDERS))
        yield database


def by_order(changes: Iterable[tuple[int, str]]) -> list[tuple[int, str]]:
    """Group the changes by order, and keep the sequence of each order's changes."""
    return sorted(changes, key=lambda change: change[0])


def rows(database: Database, table: str) -> list[tuple[int, str]]:
    with database.connect() as connection, connection.cursor() as cursor:
        cursor.execute(f"select order_id, address from {table} order by id")
        return by_order(cursor.fetchall())


def check(program: list[str], variables: Mapping[str, str], database: Database, kafka: KafkaService, at: Path) -> None:
    """Run the relay, and a program that makes ``CHANGES`` concurrently and consumes their events."""
    (at / "changes").write_text("\n".join(f"{order} {address}" for order, address in CHANGES), encoding="utf-8")
    service = yaml.safe_load(snippet(PAGE, "relay:", "yaml"))["services"]["relay"]
    addresses = {"DATABASE_URL": database.url, "KAFKA_BOOTSTRAP_SERVERS": kafka.hosts}
    assert service["environment"].keys() == addresses.keys()

    def environment(values: Mapping[str, str]) -> list[str]:
        return ["env", *(f"{name}={value}" for name, value in values.items())]

    relay = [sys.executable, "-m", "quorate", *service["command"].split()]
    processes = [
        ServerProcess(relay, at / "relay.log", environment(addresses)),
        ServerProcess([*program, str(at / "changes")], at / "program.log", environment(variables)),
    ]

    def wait_for(condition: Callable[[], bool], what: str) -> None:
        def holds() -> bool:
            for process in processes:
                assert process.alive, process.output()
            return condition()

        wait_until(holds, TIMEOUT_S, what)

    with ExitStack() as stack:
        for process in processes:
            process.start()
            stack.callback(process.kill)
        wait_for(lambda: len(rows(database, "labels")) >= len(CHANGES), "all events are applied")
        history = rows(database, "history")
        assert sorted(history) == sorted(CHANGES)

        # The relay itself may have sent duplicates, so only the first record with each id counts.
        records = list({dict(record.headers)["id"]: record for record in kafka.records(TOPIC)}.values())
        assert by_order((int(record.key or b""), (record.value or b"").decode()) for record in records) == history
        kafka.produce(TOPIC, records[0].value, key=records[0].key, headers=dict(records[0].headers))
        kafka.wait_for_group("shipping", TOPIC, timeout=TIMEOUT_S)
        assert rows(database, "labels") == history

    expired = database.received()[0]
    database.run(f"update quorate_inbox set received_at = received_at - interval '15' day where id = '{expired}'")
    database.run(snippet(PAGE, "delete from quorate_inbox", "sql"))
    assert len(database.received()) == len(CHANGES) - 1


@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
def test_go(database: Database, kafka: KafkaService, tmp_path: Path) -> None:
    files = {name: (EXAMPLES / name).read_text() for name in ("changeAddress.go", "consume.go")}
    # `build` skips the test if it fails, so it only downloads. An example that does not compile must fail the test.
    folder = build("go", ["go", "mod", "download"], name="outbox", files=files, source=SOURCE)
    subprocess.run(["go", "build", "-buildvcs=false", "-o", tmp_path / "shop", "."], cwd=folder, check=True)
    url = f"postgresql://postgres@127.0.0.1:{database.server.port}/postgres"
    variables = {"DATABASE_URL": url, "KAFKA_BOOTSTRAP_SERVERS": kafka.hosts}
    check([str(tmp_path / "shop")], variables, database, kafka, tmp_path)


@pytest.fixture(scope="module", params=["boot-4", pytest.param("boot-3", marks=pytest.mark.soak)])
def jars(request: pytest.FixtureRequest) -> Path:
    pom = (SOURCE / "java/pom.xml").read_text()
    if request.param == "boot-3":
        pom = re.sub(r"<version>4\.[\d.]+<", "<version>3.5.6<", pom)
        pom = re.sub(r"boot(</groupId>\s*<artifactId>)spring-boot-starter-kafka", r"kafka\1spring-kafka", pom)
    for artifact in re.findall(r"<artifactId>(spring-(?!boot-starter-parent).*)<", pom):
        assert f"`{artifact}`" in (DOCS / PAGE).read_text(encoding="utf-8")
    return build("java", MAVEN, name=f"outbox-{request.param}", files={"pom.xml": pom}, source=SOURCE) / "jars/*"


@pytest.mark.parametrize("database", ["postgresql", "mysql"], indirect=True)
def test_spring(jars: Path, database: Database, kafka: KafkaService, tmp_path: Path) -> None:
    address = f"127.0.0.1:{database.server.port}"
    url = f"jdbc:postgresql://{address}/postgres?user=postgres&stringtype=unspecified"
    replacements = {}
    if database.dialect != "postgresql":
        url = f"jdbc:mysql://{address}/test?user=tester"
        for_postgresql, for_mysql = re.findall(r"\| `(insert .*)` \|", (DOCS / PAGE).read_text(encoding="utf-8"))
        replacements = {"gen_random_uuid()": "uuid()", for_postgresql: for_mysql}
    for name in "Orders", "Shipping":
        code = (EXAMPLES / f"{name}.java").read_text(encoding="utf-8")
        for old, new in replacements.items():
            code = code.replace(old, new)
        (tmp_path / f"{name}.java").write_text(code, encoding="utf-8")
    classes, sources = tmp_path / "classes", [SOURCE / "java/Main.java", *tmp_path.glob("*.java")]
    subprocess.run(["javac", "-proc:none", "-cp", jars, "-d", classes, *sources], check=True)
    variables = {"SPRING_DATASOURCE_URL": url, "SPRING_KAFKA_BOOTSTRAP_SERVERS": kafka.hosts}
    check(["java", *QUICK_JAVA, "-cp", f"{classes}:{jars}", "shop.Main"], variables, database, kafka, tmp_path)
