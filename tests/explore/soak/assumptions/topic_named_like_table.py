"""Bug: a bonus is dropped if it overtakes its user, whose topic has the name of the table."""

import json
import sys
import time

from _shared import FIXED, database, new_producer, records, send, serve, subscribe


def signup(user):
    send(producer, "users", json.dumps({"user": user}))
    time.sleep(0.1)
    send(producer, "bonuses", json.dumps({"user": user}))


if sys.argv[1] == "consumer":
    consumer = subscribe("users", {"enable.auto.commit": False})
    consumer.subscribe(["users", "bonuses"])
    for record in records(consumer):
        user = json.loads(record.value())["user"]
        with database() as db:
            if record.topic() == "users":
                db.execute("INSERT INTO users VALUES (%s, 0) ON CONFLICT DO NOTHING", [user])
            elif FIXED:
                db.execute("INSERT INTO users VALUES (%s, 10) ON CONFLICT (name) DO UPDATE SET points = 10", [user])
            else:
                db.execute("UPDATE users SET points = 10 WHERE name = %s", [user])
        consumer.commit(record, asynchronous=False)
producer = new_producer({"enable.idempotence": True})
serve(signup)
