"""A request enqueues a PgQueuer job, whose handler is idempotent. The order is shipped when the job is logged as done.

The application relies on its queue as ../bullmq_late does. A worker has no completion event, so a trigger on PgQueuer's
log takes its place.

PgQueuer 1.6.0 lets a late worker complete the job of a second attempt that is still running. However, it logs only the
first completion, so the order is shipped once.
"""

import asyncio
import sys

import asyncpg
import uvicorn
from fastapi import FastAPI
from pgqueuer import PgQueuer
from pgqueuer.db import AsyncpgDriver, AsyncpgPoolDriver
from pgqueuer.queries import Queries

app = FastAPI()


@app.post("/orders/1")
async def place():
    db = await asyncpg.connect()
    try:
        await Queries(AsyncpgDriver(db)).enqueue("pack", b"1")
    finally:
        await db.close()


async def work():
    pool = await asyncpg.create_pool(min_size=2, max_size=4)
    queue = PgQueuer(AsyncpgPoolDriver(pool))

    @queue.entrypoint("pack")
    async def pack(job):
        await pool.execute("INSERT INTO parcels VALUES ($1) ON CONFLICT DO NOTHING", int(job.payload))

    await queue.run()


if sys.argv[1] == "worker":
    asyncio.run(work())
else:
    uvicorn.run(app, port=int(sys.argv[1]))
