"""Outbox and inbox: an order is shipped once, although the shop and the consumer die at the worst moments.

The tables are in a schema of a PostgreSQL database, which ``quorate demo`` drops afterwards.
"""

from contextlib import closing
from dataclasses import dataclass

from quorate import outbox
from quorate.common.extras import importing
from quorate.demos.events import LogItem
from quorate.demos.narration import Demo, until_killed
from quorate.testing import Cluster

with importing("postgres", "this demo"):
    import psycopg
with importing("outbox", "this demo"):
    from confluent_kafka import Consumer, TopicPartition

from quorate.demos import postgres_ledger

NAIVE_TOPIC, TOPIC = "orders", "outbox.event.order"


def show_tables(demo: Demo, database: str) -> None:
    """Report the committed rows. An event is shown as the last eight characters of its id."""
    queries = {
        "orders": "select id::text from orders",
        "outbox": "select right(id::text, 8) from quorate_outbox",
        "inbox": "select right(id, 8) from quorate_inbox",
        "shipments": "select id::text from shipments",
    }
    with psycopg.connect(database) as connection:
        rows = {table: [value for (value,) in connection.execute(query.encode())] for table, query in queries.items()}
    demo.node("postgres", facts={table: ", ".join(values) or "none" for table, values in rows.items()})


@dataclass
class Shop:
    """Takes orders, and ships them in its consumer. ``safe`` selects the outbox and the inbox."""

    demo: Demo
    database: str
    kafka: str
    safe: bool

    def order(self, number: int, crash: bool = False, cancel: bool = False) -> None:
        """Store an order. Without the outbox, the caller must then send its event."""
        with psycopg.connect(self.database) as connection, connection.transaction(force_rollback=cancel):
            connection.execute("insert into orders values (%s)", (number,))
            if self.safe:
                outbox.add(connection, "order", number, "created", {"item": "apples"})
        if cancel:
            self.demo.message("shop", "postgres", "ROLLBACK: rolls order {number} and its event back", number=number)
        elif self.safe:
            self.demo.message(
                "shop", "postgres", "COMMIT: commits order {number} together with its event", number=number
            )
        else:
            self.demo.message("shop", "postgres", "COMMIT: commits order {number}", number=number)
        self.demo.node("shop", status="up")
        show_tables(self.demo, self.database)
        if crash:
            self.demo.die("shop")

    def ship(self, crash: bool = False) -> None:
        """Handle the record at the group's committed offset, and then commit the next offset."""
        settings = {"group.id": "shipping", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        with closing(Consumer({"bootstrap.servers": self.kafka, "log_level": 0, **settings})) as consumer:
            consumer.assign([TopicPartition(TOPIC if self.safe else NAIVE_TOPIC, 0)])
            (message,) = self.demo.wait_for(
                lambda: [one for one in consumer.consume(1, 0.1) if not one.error()], "the order's event"
            )
            number = int(message.key() or b"")
            text = "FetchResponse: the event of order {number}, at offset {offset}"
            self.demo.message("kafka", "consumer", text, number=number, offset=message.offset())
            self.demo.node("consumer", status="up", log=[LogItem(f"#{number}", "pending")])
            with psycopg.connect(self.database) as connection, connection.transaction():
                if not self.safe or outbox.Inbox("shipping").record(connection, message):
                    connection.execute("insert into shipments values (%s)", (number,))
                    self.demo.message("consumer", "postgres", "INSERT: ships order {number}", number=number)
                    self.demo.node("consumer", log=[LogItem(f"#{number}")])
                else:
                    self.demo.event("consumer", "skips order {number}: its event is in the inbox", number=number)
                    self.demo.node("consumer", log=[LogItem(f"#{number}", "discarded")])
            show_tables(self.demo, self.database)
            if crash:
                self.demo.die("consumer")
            (stored,) = consumer.commit(message=message, asynchronous=False)
            self.demo.message("consumer", "kafka", "OffsetCommit: continue at offset {offset}", offset=stored.offset)
            self.demo.node("kafka", facts={"committed offset": stored.offset})


def run(demo: Demo) -> None:
    database = postgres_ledger.create_schema(demo.postgres, demo.id)
    with Cluster(kafka=1) as cluster, psycopg.connect(database, autocommit=True) as connection:
        kafka = cluster.kafka
        for statement in *outbox.ddl("postgresql"), "create table orders (id int)", "create table shipments (id int)":
            connection.execute(statement.encode())
        for topic in NAIVE_TOPIC, TOPIC:
            kafka.create_topic(topic, partitions=1)

        def count(number: int, topic: str) -> dict[str, int]:
            found = {"events": sum(record.key == b"%d" % number for record in kafka.records(topic))}
            for table in "orders", "shipments":
                found[table] = len(connection.execute(f"select from {table} where id = {number}".encode()).fetchall())
            return found

        def show_topic(topic: str) -> None:
            demo.node("kafka", log=[LogItem(f"#{int(record.key or b'')}") for record in kafka.records(topic)])

        def relay() -> None:
            with outbox.Relay(database, kafka.hosts):
                demo.wait_for(lambda: not connection.execute("select 1 from quorate_outbox").fetchall(), "the relay")
            demo.message("relay", "kafka", "Produce: publishes the committed events of the outbox")
            show_topic(TOPIC)
            demo.node("relay", facts={"published": len(kafka.records(TOPIC))})
            demo.message("relay", "postgres", "DELETE: removes the published events from the outbox")
            show_tables(demo, database)

        demo.part("Without it: a commit, and then a message")
        shop = Shop(demo, database, kafka.hosts, safe=False)
        show_tables(demo, database)
        demo.say("The shop dies after its commit, before it sends the event.")
        until_killed(shop.order, 1, True)
        found = count(1, NAIVE_TOPIC)
        lost = (found["orders"], found["events"]) == (1, 0)
        demo.anomaly(lost, "A dual write: {orders} order in the database, {events} events in Kafka", **found)
        demo.say("The next event is sent. The consumer dies before it commits its offset (its position), and restarts.")
        shop.order(2)
        kafka.produce(NAIVE_TOPIC, '{"item": "apples"}', key="2")
        demo.message("shop", "kafka", "Produce: the event of order {number}", number=2)
        show_topic(NAIVE_TOPIC)
        until_killed(shop.ship, True)
        shop.ship()
        found = count(2, NAIVE_TOPIC)
        demo.anomaly(
            found["shipments"] == 2, "A duplicate: order {number} is shipped {shipments} times", number=2, **found
        )

        demo.clear()
        demo.part("The mechanism: the event commits with the order, and its id with the shipment")
        demo.say("The outbox is a table of events that are still to be sent. A relay publishes them to Kafka.")
        demo.say("The inbox is a table with the ids of the events that the consumer has handled.")
        shop = Shop(demo, database, kafka.hosts, safe=True)
        show_tables(demo, database)
        shop.order(3, cancel=True)
        shop.order(4)
        relay()
        shop.ship()
        found = count(3, TOPIC)
        demo.check(not any(found.values()), "Order {number} is rolled back, and has left no row and no event", number=3)
        found = count(4, TOPIC)
        once = found["orders"] == found["shipments"] == 1
        demo.check(once, "Order {number} is committed, and shipped once", number=4)

        demo.part("A fault: both crashes of part 1, now with the outbox and the inbox")
        until_killed(shop.order, 5, True)
        relay()
        until_killed(shop.ship, True)
        shop.ship()
        found = count(5, TOPIC)
        once = found["orders"] == found["shipments"] == 1
        demo.check(once, "Nothing is lost or repeated: order {number} is shipped once", number=5)
    demo.say(
        "To test your own application, run quorate explore. It kills the application between a commit and its event, "
        "and reports an event that is lost or applied twice."
    )
