"""Redis Sentinel: the sentinels agree that the master is down and elect a leader, which promotes a replica.

Redis replicates asynchronously, so a failover keeps only the writes that had reached the replica. ``WAIT`` tells a
client whether its writes have reached the replicas, but only if it is sent after those writes on the same connection.
``execute_confirmed`` ensures that.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from redis import Redis, Sentinel
from redis.client import Pipeline

from quorate.clients.sentinel import OutcomeUnknownError, execute_confirmed
from quorate.common.time_units import SECOND
from quorate.demos.narration import TIMEOUT, Demo
from quorate.demos.sentinel_state import SentinelState
from quorate.testing import Cluster, Member, SentinelService

# These are the events of Redis Sentinel, from the sentinels' logs.
FAILOVER = {
    r"\+sdown master \w+ (?P<name>\S+)": "+sdown: {name} does not answer me (subjectively down)",
    r"\+odown master \w+ (?P<name>\S+) #quorum (?P<count>\d)": "+odown: {count} of us agree (objectively down)",
    r"\+try-failover": "+try-failover: asks the others for their votes",
    r"\+vote-for-leader (?P<to>(?P<name>\S+)) (?P<epoch>\d+)": "+vote-for-leader: {name}, in epoch {epoch}",
    r"\+elected-leader": "+elected-leader: has a majority, and runs the failover",
    r"\+promoted-slave slave \S+ (?P<to>(?P<name>\S+))": "+promoted-slave: {name} is now the master",
    r"\+slave-reconf-done slave \S+ (?P<to>(?P<name>\S+))": "+slave-reconf-done: {name} follows the new master",
    r"\+tilt": "+tilt: was stalled, distrusts its timers, and starts no failover for 30 s",
    r"(?P<event>-failover-abort\S+)": "{event}: gives up this attempt, and another one follows",
    r"\+switch-master \w+ \S+ (?P<name>\S+)": "+switch-master: sends clients to {name}",
}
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
    # Wait until no sentinel is in TILT mode. After a stall of this machine, a sentinel distrusts its timers for 30 s,
    # and starts no failover.
    for host, port in sentinels.hosts:
        with Redis(host, port) as sentinel:
            demo.wait_for(lambda: not sentinel.info("sentinel")["sentinel_tilt"], "the end of TILT mode")
    demo.fault(sentinels.master, "the master loses its links to the replicas")
    client.execute_command("ACL SETUSER default -psync -sync")  # type: ignore[no-untyped-call]
    client.client_kill_filter(_type="slave")
    demo.node(sentinels.master, status="cut off")


def run(demo: Demo) -> None:
    demo.part("Without waiting for the replicas: a failover loses the newest writes")
    demo.say("The master acknowledges each write at once, and sends it to its two replicas later.")
    with deployment() as (sentinels, client):
        state = SentinelState(demo, sentinels)
        state.show()
        # Wait until both replicas have this first batch, which stands for older writes.
        execute_confirmed(orders(client, 0), replicas=2, timeout=TIMEOUT / SECOND)
        demo.message(sentinels.master, "client", "OK: {count} writes are acknowledged", count=BATCH)
        state.show()
        break_replication(demo, sentinels, client)
        orders(client, BATCH).execute()
        demo.message(sentinels.master, "client", "OK: {count} writes are acknowledged", count=BATCH)
        state.show()
        master = sentinels.master
        demo.fault(master, "the master is killed with SIGKILL")
        master.kill()
        demo.node(master, status="down", leads=False)
        demo.event(sentinels.master, "is the new master")
        state.show()
        found = {"count": 2 * BATCH, "present": client.scard("orders")}
    demo.anomaly(found["present"] != found["count"], "{count} acknowledged, but only {present} present", **found)

    demo.clear()
    demo.part("The mechanism: sentinels watch the master, and the client waits for the replicas")
    demo.say("The command WAIT reports how many replicas have received the writes of its connection.")
    demo.say("The client counts a write as done only when all running replicas have it.")
    with deployment() as (sentinels, client):
        state = SentinelState(demo, sentinels)
        state.show()
        names = {server.address.replace(":", " "): server.name for server in sentinels.redis}
        for member, (host, port) in zip(sentinels, sentinels.hosts, strict=True):
            with Redis(host, port, decode_responses=True) as sentinel:
                names[sentinel.execute_command("SENTINEL MYID")] = member.name
                view = sentinel.info("sentinel")["master0"]
            known = {"master": names[view["address"].replace(":", " ")], "replicas": view["slaves"]}
            demo.event(member, "watches the master {master} and {replicas} replicas", **known)
            demo.node(member, role="sentinel", facts={"master": known["master"], "master's state": view["status"]})
        confirmed = BATCH * confirm(demo, sentinels.master, orders(client, 0), 2, TIMEOUT / SECOND)
        state.show()

        demo.part("A fault: the failover of part 1, now with WAIT")
        demo.say("The client now notices that its writes are unsafe, and repeats them after the failover.")
        break_replication(demo, sentinels, client)
        confirmed += BATCH * confirm(demo, sentinels.master, orders(client, BATCH), 2, 0.2)
        state.show()
        master = sentinels.master
        demo.say("Names that begin with + are events in the sentinels' logs, which call a replica a slave.")
        demo.say("An epoch numbers an election. Each sentinel votes once per epoch, so at most one can win.")
        # Add a delay, so that a request and its reply get different millisecond timestamps in the logs.
        sentinels.delay(5)
        with demo.following(
            sentinels,
            FAILOVER,
            until=["+odown", "+elected-leader", "+slave-reconf-done"],
            names=names,
            observe=state.observe,
        ):
            demo.fault(master, "the master is killed with SIGKILL")
            master.kill()
            demo.node(master, status="down", leads=False)
            demo.event(sentinels.master, "is the new master")
        state.show()
        demo.event("client", "repeats the {count} writes that were not confirmed", count=BATCH)
        confirmed += BATCH * confirm(demo, sentinels.master, orders(client, confirmed), 1, TIMEOUT / SECOND)
        state.show()
        present = client.scard("orders")
    text = "{count} confirmed by WAIT, {present} present on the new master"
    demo.check(present == confirmed == 2 * BATCH, text, count=confirmed, present=present)
