"""An order is shipped by a queued DBOS workflow, whose step is idempotent.

This application is correct.
"""

import os
import sys

import psycopg
import uvicorn
from dbos import DBOS, SetWorkflowID
from fastapi import FastAPI

URL = os.environ["DATABASE_URL"]
app = FastAPI()
DBOS(config={"name": "shop", "system_database_url": URL, "executor_id": os.environ["SCRATCH"]})


@DBOS.step(retries_allowed=True)
def insert(order):
    with psycopg.connect(URL) as db:
        db.execute("INSERT INTO shipments VALUES (%s) ON CONFLICT DO NOTHING", [order])


@DBOS.workflow()
def ship(order):
    insert(order)


@app.post("/orders/{order}")
def place(order: int):
    with SetWorkflowID(f"order-{order}"):
        queue.enqueue(ship, order)


DBOS.launch()
queue = DBOS.register_queue("shipping")
uvicorn.run(app, port=int(sys.argv[1]))
