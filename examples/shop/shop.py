"""The shop of the README. `make shop` searches it, first with its two bugs, and then with FIXED=1.

`POST /sell` takes an apple from the stock in PostgreSQL, and announces the sale in Kafka.
"""

import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from queue import SimpleQueue
from uuid import uuid4

import psycopg
from confluent_kafka import KafkaException, Producer

from quorate import optimistic, outbox

DATABASE, KAFKA = os.environ["DATABASE_URL"], os.environ["KAFKA_BOOTSTRAP_SERVERS"]


def sell(db, item):
    [amount] = db.execute("select amount from stock where item = %s", [item]).fetchone()
    db.execute("update stock set amount = %s where item = %s", [amount - 1, item])
    db.commit()
    publish("sales", item)


def sell_fixed(db, item):
    def change(stock):
        outbox.add(db, "sales", item, "sold", {"amount": 1})
        return {"amount": stock["amount"] - 1}

    optimistic.update(optimistic.Row(db, "stock", {"item": item}), change)


def publish(topic, item):
    """Return once the broker has the record."""
    report = SimpleQueue()
    producer.produce(topic, item, headers={"id": str(uuid4())}, on_delivery=lambda error, _: report.put(error))
    producer.flush()
    if error := report.get():
        raise KafkaException(error)


def serve(function, autocommit=False):
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            with psycopg.connect(DATABASE, autocommit=autocommit) as db:
                function(db, "apples")
            self.send_response(200)
            self.end_headers()

    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()


if os.environ.get("FIXED") == "1":
    with outbox.Relay(DATABASE, KAFKA):
        serve(sell_fixed, autocommit=True)  # optimistic.update runs its own transaction.
else:
    producer = Producer({"bootstrap.servers": KAFKA, "enable.idempotence": True, "max.in.flight": 1})
    serve(sell)
