"""Small applications for the simulation, with and without bugs."""

from contextlib import suppress

from tests.explore.support.simulation import Code, Program, SimulatedProcess

Process = SimulatedProcess


def read_then_write(*keys: str) -> Code:
    """Return a handler that counts in each key, and so can lose an update."""

    async def count(process: Process) -> None:
        values = {key: int(await process.get(key) or 0) + 1 for key in keys}
        await process.set(**values)

    return count


async def increment(process: Process) -> None:
    await process.increment("count")


async def increment_with_retry(process: Process) -> None:
    try:
        await process.increment("count")
    except ConnectionError:
        await process.increment("count")


async def write_twice(process: Process) -> None:
    await process.set(order="paid")
    await process.set(receipt="sent")


async def enqueue(process: Process) -> None:
    await process.set(job="waiting")


def polling(work: Code, interval: float = 0.5) -> Program:
    """Return a worker that repeats some code, and survives its errors."""

    async def poll(process: Process) -> None:
        while True:
            with suppress(ConnectionError):
                await work(process)
            await process.sleep(interval)

    return Program(background=poll)


async def take_then_ship(process: Process) -> None:
    """Lose the job in a crash."""
    if await process.take("job"):
        await process.set(parcel="shipped")


async def ship_under_lease(process: Process, lease: float = 600) -> None:
    """Take over a job ``lease`` seconds after another worker has claimed it."""
    job = await process.get("job")
    if job == "waiting" or (job and job != "done" and float(job) < process.time()):
        await process.set(job=process.time() + lease)
        await process.set(job="done", parcel="shipped")


async def remind_later(process: Process) -> None:
    await process.set(due=process.time() + 600)
    process.wake.set()


async def send_due_reminder(process: Process) -> None:
    """Send the reminder twice if two copies run at once."""
    due = await process.get("due")
    if due and float(due) <= process.time():
        await process.increment("reminders")
        await process.take("due")


async def sleeping_scheduler(process: Process) -> None:
    """Look for due work at the start and when woken, and otherwise sleep for an hour."""
    while True:
        with suppress(ConnectionError):
            await send_due_reminder(process)
        await process.sleep(3600)
