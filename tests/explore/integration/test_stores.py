"""Each store reads what real clients have written, and puts the seed back while they stay connected."""

import asyncio
import pickle
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from urllib.parse import urlsplit

import consul
import psycopg
import pytest
import redis
from confluent_kafka import Producer
from kazoo.client import KazooClient
from tests.support.clusters import running_cluster
from tests.support.fault_policies import through_proxy
from tests.support.limits import TIMEOUT_S

from quorate.explore.common.data import SIGNAL
from quorate.explore.common.footprints import ForeignKey
from quorate.explore.judge.comparison import changes_between
from quorate.explore.judge.noise import Noise
from quorate.explore.reports.text import describe
from quorate.explore.services.consul import ConsulStore
from quorate.explore.services.kafka import KafkaStore
from quorate.explore.services.postgres.store import PostgresStore
from quorate.explore.services.redis.store import RedisStore
from quorate.explore.services.store import SqlStore, Store, StoreBusyError
from quorate.explore.services.store_set import PlacedStore, StoreSet
from quorate.explore.services.zookeeper import ZooKeeperStore
from quorate.faults.policy import Exchange, FaultPolicy
from quorate.faults.protocols.redis import RedisRequest
from quorate.testing import Cluster, Kafka, Registry, ZooKeeper

pytestmark = pytest.mark.slow


@pytest.fixture
def database() -> Iterator[str]:
    with running_cluster(postgres=1) as cluster:
        yield cluster.postgres.url


@pytest.fixture
def with_redis() -> Iterator[Cluster]:
    with running_cluster(redis=1) as cluster:
        yield cluster


class Watcher(FaultPolicy):
    """Shows the requests to a store, as the search does."""

    keeps_values = True

    def __init__(self, store: Store) -> None:
        self._store = store

    def arrived(self, exchange: Exchange) -> None:
        self._store.observe(exchange.request)


def changes(open_store: Callable[[], Store], application: Callable[[], object]) -> list[str]:
    """Return what the application changes, after checking that a restore undoes it and lets it happen again."""

    async def run() -> list[str]:
        store = open_store()
        try:
            saved = await store.save()
            if isinstance(store, SqlStore):
                await store.advance_sequences()
            await store.restore(saved)
            await store.mark()
            seed = await store.read()
            noise, runs = Noise(), []
            for _ in range(2):
                await asyncio.to_thread(application)
                runs.append(await store.read())
                noise.learn("application", runs[-1])
                await store.restore(saved)
                await store.mark()
                assert Counter(await store.read()) == Counter(seed)
            first, second = (sorted(map(describe, changes_between(noise, seed, data))) for data in runs)
            assert first == second
            return first
        finally:
            await store.close()

    return asyncio.run(run())


def test_postgres_is_never_the_server_of_pghostaddr(database: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with psycopg.connect(database, autocommit=True) as connection:
        connection.execute("CREATE TABLE notes (id int)")
        monkeypatch.setenv("PGHOSTADDR", "not an address")
        assert changes(lambda: PostgresStore(database), lambda: connection.execute("INSERT INTO notes VALUES (1)"))


def test_postgres(database: str) -> None:
    schema = """
        CREATE TABLE users (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, one text,
            size int GENERATED ALWAYS AS (length(one)) STORED);
        CREATE SCHEMA "My %s";
        CREATE TABLE "My %s".orders (id bigserial, owner int REFERENCES users ON DELETE CASCADE, body jsonb, job bytea);
        CREATE TABLE kept (owner int REFERENCES users ON DELETE CASCADE, id smallserial);
        INSERT INTO users (one) VALUES ('Ann'); INSERT INTO kept VALUES (1)"""
    writes = rf"""
        UPDATE users SET one = 'Anna';
        INSERT INTO "My %s".orders VALUES
            (DEFAULT, 1, jsonb_build_object('at', now()), '\x{pickle.dumps({"n": 2}).hex()}')"""
    with psycopg.connect(database, autocommit=True) as writer, psycopg.connect(database) as reader:
        writer.execute(schema)
        reader.execute("SELECT * FROM users")  # It stays idle in its transaction.
        assert changes(lambda: PostgresStore(database), lambda: writer.execute(writes)) == [
            "changed row users (id=1): one is Anna, expected Ann; size is 4, expected 3",
            "extra row My %s.orders: id=<id>, owner=1, body.at=<time>, job.n=2",
        ]

        def keep_a_lock() -> None:
            writer.execute(writes)
            reader.execute("SELECT * FROM users FOR UPDATE")

        with pytest.raises(StoreBusyError, match="holds a lock"):
            changes(lambda: PostgresStore(database), keep_a_lock)


def test_postgres_rolls_back_what_a_killed_coordinator_has_prepared(database: str) -> None:
    with psycopg.connect(database, autocommit=True) as connection:
        connection.execute("CREATE TABLE orders (id int); CREATE TABLE stock AS SELECT 10 AS amount")

        def sell() -> None:
            connection.execute("INSERT INTO orders VALUES (1)")
            connection.execute("BEGIN; SELECT * FROM stock FOR UPDATE NOWAIT; PREPARE TRANSACTION 'it''s left'")

        assert changes(lambda: PostgresStore(database), sell)
        assert connection.execute("SELECT * FROM stock FOR UPDATE NOWAIT").fetchall() == [(10,)]


def test_every_database_of_a_postgres_server_is_restored(database: str) -> None:
    async def run(execute: Callable[[bytes], object]) -> None:
        stores = StoreSet()
        stores.servers.append(PlacedStore("postgres", PostgresStore(database)))
        try:
            execute(b"CREATE TABLE stock AS SELECT 10 AS amount")
            saved = await stores.save()
            execute(b"UPDATE stock SET amount = 9")
            assert [(each.resource, each.fields) for each in await stores.read()] == [("other.stock", {"amount": "9"})]
            await stores.restore(saved, ())
            assert [each.fields for each in await stores.read()] == [{"amount": "10"}]
        finally:
            await stores.servers[0].store.close()

    with psycopg.connect(database, autocommit=True) as first:
        first.execute("CREATE DATABASE other")
    with psycopg.connect(database, dbname="other", autocommit=True) as second:
        asyncio.run(run(second.execute))


def test_postgres_spares_the_tables_in_which_processes_register(database: str) -> None:
    async def run(execute: Callable[[bytes], object]) -> None:
        execute(b"CREATE TABLE workers (id int PRIMARY KEY); CREATE TABLE jobs (worker int REFERENCES workers)")
        store = PostgresStore(database)
        try:
            saved = await store.save()
            store.spared_tables = ["workers"]
            execute(b"INSERT INTO workers VALUES (1); INSERT INTO jobs VALUES (1)")
            assert (await store.catalog()).foreign_keys == (ForeignKey("jobs", "workers", cascades=False),)
            await store.restore(saved)
            assert [entry.resource for entry in await store.read()] == ["workers"]
            store.spared_tables = []
            await store.restore(saved)
            assert not await store.read()
        finally:
            await store.close()

    with psycopg.connect(database, autocommit=True) as connection:
        asyncio.run(run(connection.execute))


def test_postgres_names_what_it_cannot_restore(database: str) -> None:
    async def run(execute: Callable[[bytes], object]) -> None:
        execute(b"CREATE TABLE orders (id int, note text); CREATE TABLE old (id int PRIMARY KEY)")
        stores = StoreSet()
        stores.servers.append(PlacedStore("postgres", PostgresStore(database)))
        try:
            await stores.keep_schemas()
            execute(b"ALTER TABLE orders DROP note; DROP TABLE old; CREATE TABLE new (id serial PRIMARY KEY)")
            found = {each.fields["object"] for each in await stores.read()}
            assert found == {"table public.new", "sequence public.new_id_seq"}
            assert set(stores.gaps) == {"column note on public.orders", "table public.old"}
        finally:
            await stores.servers[0].store.close()

    with psycopg.connect(database, autocommit=True) as connection:
        asyncio.run(run(connection.execute))


def test_keeping_an_object_that_a_request_has_created_is_a_gap(database: str) -> None:
    async def run(execute: Callable[[bytes], object]) -> None:
        stores = StoreSet()
        stores.servers.append(PlacedStore("postgres", PostgresStore(database)))
        try:
            await stores.keep_schemas()
            execute(b"CREATE TABLE migrated (id int)")
            await stores.keep_schemas()
            execute(b"CREATE TABLE tenant (id int PRIMARY KEY)")
            await stores.read()
            await stores.keep_schemas()
            assert set(stores.gaps) == {"table public.tenant"}
        finally:
            await stores.servers[0].store.close()

    with psycopg.connect(database, autocommit=True) as connection:
        asyncio.run(run(connection.execute))


@pytest.mark.parametrize("is_upstream", [False, True])
def test_postgres_receives_the_committed_notifications(database: str, is_upstream: bool) -> None:
    schema = """
        CREATE TABLE carts (id int);
        CREATE FUNCTION announce() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            PERFORM pg_notify('any', ''), pg_notify('cart ' || NEW.id, 'ö'); RETURN NULL; END $$;
        CREATE TRIGGER announce AFTER INSERT ON carts FOR EACH ROW EXECUTE FUNCTION announce();
        CREATE RULE emptied AS ON DELETE TO carts DO ALSO NOTIFY emptied;
        CREATE FUNCTION dynamic() RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('NOTIFY %I', 'a'); END $$"""
    store = PostgresStore(database)

    async def prepare() -> None:
        await store.catalog()
        if not is_upstream:
            await store.take_baselines()
        await store.close()

    def client(port: int) -> None:
        with psycopg.connect(database, port=port, autocommit=True) as connection:
            connection.execute(schema)
            connection.execute("INSERT INTO carts VALUES (0)")  # The session keeps the trigger's plan.
            asyncio.run(prepare())
            connection.execute("NOTIFY Orders, '1'")
            connection.execute("SELECT pg_notify(%s, (1 + 1)::text)", ["Paid"])
            connection.execute("BEGIN; NOTIFY orders, '3'; ROLLBACK")
            connection.execute("LISTEN jobs; NOTIFY jobs")
            connection.execute("INSERT INTO carts VALUES (7); DELETE FROM carts")

    through_proxy("postgres", urlsplit(database).netloc.rpartition("@")[2], client, Watcher(store))
    try:
        messages = [(each.resource, each.fields["message"], SIGNAL in each.fields) for each in store.take_messages()]
        computed = [] if is_upstream else [("cart 7", "ö", True)]
        signals = [("jobs", "", True), ("any", "", True), *computed, ("emptied", "", True)]
        assert messages == [("orders", "1", False), ("Paid", "2", False), *signals]
        assert set(store.gaps) == ({"announce", "dynamic"} if is_upstream else {"dynamic"})
    finally:
        asyncio.run(store.close())


@pytest.mark.parametrize(("order", "gaps"), [("", {"order of coupons"}), ("ORDER BY id", set())])
def test_relying_on_the_order_of_a_large_table_is_a_gap(database: str, order: str, gaps: set[str]) -> None:
    async def run(execute: Callable[[bytes], object]) -> None:
        execute(b"CREATE TABLE coupons AS SELECT generate_series(1, 1500) AS id, false AS used")
        stores = StoreSet()
        stores.servers.append(PlacedStore("postgres", PostgresStore(database)))
        try:
            await stores.take_baselines()
            saved, seed, runs = await stores.save(), await stores.read(), []
            for _ in range(2):
                execute(f"UPDATE coupons SET used = true WHERE id = (SELECT id FROM coupons {order} LIMIT 1)".encode())
                runs.append(await stores.read())
                await stores.restore(saved, ())
            stores.compare_repetitions(seed, *runs, is_unstable=False)
            assert set(stores.gaps) == gaps
            stores.compare_repetitions(seed, *runs, is_unstable=True)
            assert set(stores.gaps) == {"order of coupons"}
        finally:
            await stores.servers[0].store.close()

    with psycopg.connect(database, autocommit=True) as connection:
        asyncio.run(run(connection.execute))


@pytest.mark.parametrize(("size", "reordered"), [(5, set()), (900, {"notes"})])
def test_a_small_table_gets_its_order_back_or_counts_as_reordered(
    database: str, size: int, reordered: set[str]
) -> None:
    async def run(connection: psycopg.Connection[tuple[object, ...]]) -> None:
        rows = f"SELECT id, repeat('x', id * 37 % 200) FROM generate_series(1, {size}) id"
        connection.execute(f"CREATE TABLE notes WITH (autovacuum_enabled = false) AS {rows}".encode())
        store = PostgresStore(database)
        try:
            saved, order = await store.save(), connection.execute("SELECT id FROM notes").fetchall()
            for _ in range(5):
                connection.execute("UPDATE notes SET id = id WHERE id = 2")
                await store.restore(saved)
                assert store.reordered_tables or connection.execute("SELECT id FROM notes").fetchall() == order
            assert set(store.reordered_tables) == reordered
        finally:
            await store.close()

    with psycopg.connect(database, autocommit=True) as connection:
        asyncio.run(run(connection))


def test_alter_system_is_a_gap(database: str) -> None:
    store = PostgresStore(database)

    def client(port: int) -> None:
        with psycopg.connect(database, port=port, autocommit=True) as connection:
            connection.execute("SELECT 'ALTER SYSTEM'")
            assert not store.gaps
            connection.execute("ALTER SYSTEM SET work_mem = '5MB'")

    through_proxy("postgres", urlsplit(database).netloc.rpartition("@")[2], client, Watcher(store))
    assert set(store.gaps) == {"ALTER SYSTEM"}


def test_a_hyperloglog_is_compared_by_its_members(with_redis: Cluster) -> None:
    address = with_redis.redis.addresses[0]
    with closing(redis.Redis.from_url(f"redis://{address}")) as client:
        client.pfadd("sparse", "ann", "bob")
        client.pfadd("other", "ann", "eve")
        client.config_set("hll-sparse-max-bytes", "0")
        client.pfadd("dense", "bob", "ann")
        assert client.pfcount("dense") == 2
    values = {each.resource: each.fields for each in asyncio.run(RedisStore(address).read())}
    assert values["dense"] == values["sparse"] != values["other"]


def test_a_changed_setting_of_redis_is_a_gap(with_redis: Cluster) -> None:
    async def gaps_after(*command: str) -> set[str]:
        store.observe(RedisRequest(command[0], {"key": []}))
        client.execute_command(*command)  # type: ignore[no-untyped-call]
        await store.read()
        return set(store.gaps)

    store = RedisStore(with_redis.redis.addresses[0])
    with closing(redis.Redis.from_url(f"redis://{with_redis.redis.addresses[0]}")) as client:
        asyncio.run(store.take_baselines())
        assert asyncio.run(gaps_after("CONFIG", "GET", "timeout")) == set()
        assert asyncio.run(gaps_after("CONFIG", "SET", "timeout", "77")) == {"redis CONFIG"}
        library = "#!lua name=shop\nredis.register_function('one', function() return 1 end)"
        assert asyncio.run(gaps_after("FUNCTION", "LOAD", library)) == {"redis CONFIG", "redis FUNCTION"}


def test_redis(with_redis: Cluster) -> None:
    address = with_redis.redis.addresses[0]
    with closing(redis.Redis.from_url(f"redis://{address}/3")) as client:
        client.hset("job", mapping={"state": "new", "data": b"\xff"})
        client.set("lock", "a", ex=3600)
        client.set("session", "a", ex=36000)
        client.xgroup_create("events", "workers", mkstream=True)

        def application() -> None:
            client.hset("job", "state", "done")
            client.rpush(b"list\xff", '{"n": 1}')
            client.zadd("due", {"job": 5})
            client.xadd("events", {"type": "paid"})
            assert client.xreadgroup("workers", "dead", {"events": ">"})
            assert client.set("cache", "a", ex=3600, nx=True)

        assert changes(lambda: RedisStore(address), application) == [
            "changed Redis key db3/job: state is done, expected new",
            "extra Redis key db3/cache: value=a, (expires)=true",
            "extra Redis key db3/due: member=job, score=5",
            "extra Redis key db3/events: (pending in group)=workers, type=paid",
            r"extra Redis key db3/list\xff: member.n=1",
            "extra record db3/events: type=paid",
        ]

        application()
        asyncio.run(RedisStore(address).age(7200))
        assert (client.exists("lock"), client.exists("session")) == (0, 1)
        assert client.xpending_range("events", "workers", "-", "+", 1, idle=3_600_000)


def test_the_position_of_a_consumer_group_is_compared(with_redis: Cluster) -> None:
    address = with_redis.redis.addresses[0]
    with closing(redis.Redis.from_url(f"redis://{address}")) as client:
        client.xadd("events", {"n": 1}, id="9-1")
        client.xadd("events", {"n": 2}, id="10-1")
        client.xgroup_create("events", "mail", id="9-1")
        assert changes(lambda: RedisStore(address), lambda: client.xgroup_setid("events", "mail", "$")) == [
            "stale record events: (unread by) is absent, expected mail"
        ]
        assert changes(lambda: RedisStore(address), lambda: client.xgroup_create("events", "audit")) == [
            "extra Redis key events: (consumer group)=audit"
        ]


@pytest.mark.parametrize("may_monitor", [True, False])
def test_the_messages_of_redis_scripts_are_compared_or_a_gap(with_redis: Cluster, may_monitor: bool) -> None:
    address = with_redis.redis.addresses[0]
    store = RedisStore(address)

    def client(port: int) -> None:
        with closing(redis.Redis(port=port)) as app:
            app.execute_command("ACL", "SETUSER", "default", "+monitor" if may_monitor else "-monitor")  # type: ignore[no-untyped-call]
            assert app.eval("return redis.call(ARGV[1], 'paid', ARGV[2])", 0, "PUBLISH", '{"to": "Zoë"}') == 0
            app.publish("plain", "1")
            app.function_load(
                "#!lua name=shop\nredis.register_function('ship', function() redis.call('publish', 'sent', 2) end)"
            )
            app.fcall("ship", 0)

    through_proxy("redis", address, client, Watcher(store))
    try:
        messages = [(each.resource, each.fields) for each in store.take_messages()]
        sent = [("paid", {"message.to": "Zoë", SIGNAL: "true"}), ("sent", {"message": "2", SIGNAL: "true"})]
        assert (messages, set(store.gaps)) == ((sent, set()) if may_monitor else ([], {"redis scripts"}))
    finally:
        asyncio.run(store.close())


def test_kafka() -> None:
    with running_cluster(kafka=Kafka(sasl="PLAIN")) as cluster:
        cluster.kafka.create_topic("orders", 2)
        producer = Producer(cluster.kafka.confluent_config())

        def application() -> None:
            producer.produce("orders", b'{"n": 1}', b"k", headers={"traceparent": "00-1", "type": "paid"})
            assert producer.flush(TIMEOUT_S) == 0

        application()
        found = changes(lambda: KafkaStore(cluster.kafka.env()), application)
        assert found == ["extra record orders: key=k, value.n=1, headers.type=paid"]


def test_zookeeper() -> None:
    with (
        running_cluster(zookeeper=ZooKeeper(sasl=True)) as cluster,
        closing(KazooClient(**cluster.zookeeper.kazoo_config(), timeout=40)) as client,
    ):
        client.start(TIMEOUT_S)
        try:
            for path, data in {"/count": b"0", "/flag": b"", "/queue": b""}.items():
                client.create(path, data)
            client.create("/leader", ephemeral=True)
            lock = client.Lock("/locks/count")

            def application() -> None:
                with lock:
                    client.set("/count", b"1")
                    client.delete("/flag")
                    client.create("/queue/job-", b"a", sequence=True)

            assert changes(lambda: ZooKeeperStore(cluster.zookeeper.env()), application) == [
                "changed znode /count: data is 1, expected 0",
                "extra znode /flag: deleted=true",
                "extra znode /queue/job-<id>: data=a",
            ]
            assert client.exists("/leader")
        finally:
            client.stop()


def test_consul() -> None:
    with running_cluster(registry=Registry(token="secret")) as cluster:
        address = cluster.registry.addresses[0]
        host, port = address.split(":")
        keys = consul.Consul(host, int(port), token="secret").kv
        keys.put("a/count", "0")
        keys.put("old", "x")

        def application() -> None:
            keys.put("a/count", "1")
            keys.put("new", "y")
            keys.delete("old")

        assert changes(lambda: ConsulStore(cluster.registry.env()), application) == [
            "changed Consul key a/count: value is 1, expected 0",
            "extra Consul key new: value=y",
            "missing Consul key old: value=x",
        ]
