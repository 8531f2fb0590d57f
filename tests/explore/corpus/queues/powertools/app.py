"""A payment endpoint that is guarded by AWS Powertools' idempotency on Redis. A call may take 30 seconds.

Bug: after a crash between the commit and the record of the result, a retry 30 seconds later charges again. So does an
immediate retry after a lost response to the commit. FIXED=1 adds a unique key to the row.
"""

import os

import psycopg
from aws_lambda_powertools.utilities.idempotency import IdempotencyConfig, idempotent_function
from aws_lambda_powertools.utilities.idempotency.exceptions import IdempotencyAlreadyInProgressError
from aws_lambda_powertools.utilities.idempotency.persistence.cache import CachePersistenceLayer
from fastapi import FastAPI, Header, HTTPException


class Deadline:
    def get_remaining_time_in_millis(self):
        return 30_000


app = FastAPI()
store = CachePersistenceLayer(url=os.environ["REDIS_URL"], ssl=False)


@idempotent_function(
    data_keyword_argument="order", persistence_store=store, config=IdempotencyConfig(lambda_context=Deadline())
)
def pay(order):
    key = order["key"] if os.environ.get("FIXED") == "1" else None
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("INSERT INTO charges (key, amount) VALUES (%s, 10) ON CONFLICT DO NOTHING", [key])
    return {"amount": 10}


@app.post("/charges", status_code=201)
def charge(idempotency_key: str = Header()):
    try:
        return pay(order={"key": idempotency_key})
    except IdempotencyAlreadyInProgressError:
        raise HTTPException(409) from None
