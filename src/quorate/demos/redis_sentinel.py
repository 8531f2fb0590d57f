"""Redis Sentinel: the sentinels agree that the master is down and elect a leader, which promotes a replica.

Redis replicates asynchronously, so a failover keeps only the writes that had reached the replica. ``WAIT`` tells a
client whether its writes have reached the replicas, but only if it is sent after those writes on the same connection.
``execute_confirmed`` ensures that.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from redis import ReadOnlyError, Redis, ResponseError, Sentinel
from redis.client import Pipeline

from quorate.clients.sentinel import OutcomeUnknownError, execute_confirmed
from quorate.common.time_units import SECOND
from quorate.demos.events import phrase
from quorate.demos.narration import TIMEOUT, CheckFailedError, Demo
from quorate.demos.sentinel_state import RedisState, SentinelState
from quorate.testing import Cluster, Member, SentinelService

BATCH = 100


@contextmanager
def deployment() -> Iterator[tuple[SentinelService, Redis]]:
    """Start three sentinels, a master and two replicas. The client asks the sentinels for the master's address."""
    with Cluster(sentinel=3) as cluster:
        sentinels = cluster.sentinel
        with Sentinel(**sentinels.redis_py_config(), socket_timeout=2 * TIMEOUT / SECOND).master_for(
            sentinels.master_name
        ) as client:
            yield sentinels, client


def orders(client: Redis, first: int) -> Pipeline:
    """Return a pipeline with a batch of writes."""
    pipeline = client.pipeline(transaction=False)
    for number in range(first, first + BATCH):
        pipeline.sadd("orders", number)
    return pipeline


def confirm(demo: Demo, master: Member, writes: Pipeline, replicas: int, timeout_s: float) -> bool:
    """Send the writes, and return whether they reach this many replicas in time."""
    reached = replicas
    try:
        execute_confirmed(writes, replicas=replicas, timeout=timeout_s)
    except OutcomeUnknownError as error:
        reached = error.acknowledged
    demo.message(
        master, "client", "WAIT: {reached} of {replicas} replicas have the writes", reached=reached, replicas=replicas
    )
    return reached == replicas


def break_replication(demo: Demo, sentinels: SentinelService, client: Redis) -> None:
    """Disconnect the replicas from the master, and keep them from connecting again."""
    demo.fault(sentinels.master, "the master loses its links to the replicas")
    client.execute_command("ACL SETUSER default -psync -sync")  # type: ignore[no-untyped-call]
    client.client_kill_filter(_type="slave")
    demo.node(sentinels.master, status="cut off")


def kill(demo: Demo, master: Member) -> None:
    demo.fault(master, "the master is killed with SIGKILL")
    master.kill()
    demo.node(master, status="down", leads=False)


def fail_over(demo: Demo, sentinels: SentinelService, watchers: SentinelState, servers: RedisState) -> None:
    """Kill the master, and show only the result of the election."""
    with watchers.recording():
        kill(demo, sentinels.master)
    watchers.show_promotion()
    watchers.show_master()
    servers.show()


def without_sentinels(demo: Demo) -> None:
    demo.part("Without it: a dead master is not replaced")
    with Cluster(redis=3) as cluster:
        master, (replica, _) = cluster.redis.leader, cluster.redis.followers
        RedisState(demo, cluster.redis).show()
        demo.say("The master takes all writes, and sends them to its two replicas.")
        kill(demo, master)
        is_refused = False
        with Redis.from_url(f"redis://{replica.address}") as client:
            try:
                client.sadd("orders", 0)
            except ReadOnlyError:
                is_refused = True
                demo.message(replica, "client", "READONLY: a replica takes no writes")
    demo.anomaly(is_refused, "Two servers run, but every write fails")


def failover(demo: Demo) -> None:
    demo.part("The mechanism: the sentinels agree that the master is down, and elect one to replace it")
    with deployment() as (sentinels, client):
        execute_confirmed(orders(client, 0), replicas=2, timeout=TIMEOUT / SECOND)
        watchers, servers = SentinelState(demo, sentinels), RedisState(demo, sentinels.redis)
        servers.show()
        demo.say("Three sentinels ping the master. Names that begin with + are their events, and a slave is a replica.")
        demo.say("An epoch numbers an election. Each sentinel votes once per epoch, so at most one can win.")
        with watchers.recording():
            kill(demo, sentinels.master)
        watchers.show_election()
        watchers.show_promotion()
        watchers.show_reconfiguration()
        text = "The sentinels send the client to {master}, which has all {count} writes"
        demo.check(client.scard("orders") == BATCH, text, master=sentinels.master.name, count=BATCH)
        watchers.show_master()
        servers.show()


def loss(demo: Demo) -> None:
    demo.part("A fault: a failover loses the writes that no replica has")
    with deployment() as (sentinels, client):
        execute_confirmed(orders(client, 0), replicas=2, timeout=TIMEOUT / SECOND)
        watchers, servers = SentinelState(demo, sentinels), RedisState(demo, sentinels.redis)
        servers.show()
        demo.say(
            "All servers have {count} writes. The master acknowledges new ones at once, and replicates them later.",
            count=BATCH,
        )
        break_replication(demo, sentinels, client)
        orders(client, BATCH).execute()
        demo.message(sentinels.master, "client", "OK: {count} more writes are acknowledged", count=BATCH)
        servers.show()
        fail_over(demo, sentinels, watchers, servers)
        found = {"count": 2 * BATCH, "present": client.scard("orders")}
    demo.anomaly(found["present"] != found["count"], "{count} acknowledged, but only {present} present", **found)


def prevention(demo: Demo) -> None:
    demo.part("What prevents the loss: WAIT, min-replicas-to-write and strict mode")
    with deployment() as (sentinels, client):
        execute_confirmed(orders(client, 0), replicas=2, timeout=TIMEOUT / SECOND)
        watchers, servers = SentinelState(demo, sentinels), RedisState(demo, sentinels.redis)
        servers.show()
        demo.say("The client now sends WAIT after its writes. It counts them as done only when the replicas have them.")
        break_replication(demo, sentinels, client)
        confirmed = BATCH + BATCH * confirm(demo, sentinels.master, orders(client, BATCH), 2, 0.2)
        servers.show()
        demo.say(
            "With min-replicas-to-write 1, a master refuses writes once it notices that it has no replica. That "
            "limits the loss, but only WAIT tells which writes are safe."
        )
        client.config_set("min-replicas-to-write", 1)
        try:
            client.sadd("orders", BATCH)
        except ResponseError as error:
            demo.message(sentinels.master, "client", "{code}: the write is refused", code=str(error).split()[0])
        else:
            raise CheckFailedError(phrase("the master has accepted a write without a replica"))
        fail_over(demo, sentinels, watchers, servers)
        demo.event("client", "repeats the {count} writes that were not confirmed", count=BATCH)
        confirmed += BATCH * confirm(demo, sentinels.master, orders(client, confirmed), 1, TIMEOUT / SECOND)
        servers.show()
        present = client.scard("orders")
    text = "{count} confirmed by WAIT, {present} present on the new master"
    demo.check(present == confirmed == 2 * BATCH, text, count=confirmed, present=present)
    demo.say(
        "This client waited for all replicas, because Sentinel may promote any. In Quorate's strict mode, one is "
        "enough: the sentinels promote only a replica that has every confirmed write."
    )


def run(demo: Demo) -> None:
    for part in without_sentinels, failover, loss, prevention:
        demo.clear()
        part(demo)
    demo.say(
        "To test your own application, run quorate explore with the service sentinel. The master fails after each "
        "write that no replica has, and your requests must then work again."
    )
