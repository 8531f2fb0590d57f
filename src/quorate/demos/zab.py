"""Zab: one leader numbers all writes, a majority logs each, and all members apply them in that order."""

from collections.abc import Iterator
from contextlib import contextmanager

from kazoo.client import KazooClient
from kazoo.retry import KazooRetry

from quorate.common.time_units import SECOND
from quorate.demos.narration import TIMEOUT, Demo
from quorate.demos.zab_state import ZabState
from quorate.testing import Cluster

# These lines are in the members' debug logs. A zxid is the leader's epoch, followed by a counter of eight digits.
BROADCAST = {
    r"member (?P<to>\d): PROPOSAL (?P<zxid>\S+)": "PROPOSAL {zxid}: store this write",
    r"member (?P<to>\d): ACK (?P<zxid>\S+)": "ACK      {zxid}: it is on my disk",
    r"member (?P<to>\d): COMMIT (?P<zxid>\S+)": "COMMIT   {zxid}: a majority has it, so apply it",
}
ELECTION = {
    r"Notification LOOKING round \d+ vote (?P<vote>\d) \(epoch \d+, (?P<zxid>\w+)": (
        "votes for member {vote}, whose last zxid is {zxid}"
    ),
    r"member (?P<to>\d): LEADERINFO epoch (?P<epoch>\d+)": "LEADERINFO: I propose epoch {epoch}",
    r"member (?P<to>\d): ACKEPOCH (?P<zxid>\w+)": "ACKEPOCH: agreed; my last zxid is {zxid}",
    r"LEADING, epoch 0x(?P<epoch>\w+)": "leads in epoch {epoch}",
}
CATCH_UP = {
    r"member (?P<to>\d): ACKEPOCH (?P<zxid>\w+)": "ACKEPOCH: agreed; my last zxid is {zxid}",
    r"member (?P<to>\d): TRUNC (?P<zxid>\w+)": "TRUNC: discard all after {zxid}; it was never committed",
    r"member (?P<to>\d): DIFF (?P<zxid>\w+)": "DIFF: here is what you missed, up to {zxid}",
    r"member (?P<to>\d): SNAP (?P<zxid>\w+)": "SNAP: here is all the data, as of {zxid}",
    r"member (?P<to>\d): UPTODATE": "UPTODATE: you may serve clients",
    r"FOLLOWING, epoch 0x(?P<epoch>\w+), leader (?P<leader>\d)": "follows member {leader} in epoch {epoch}",
}
WRITES = 200


@contextmanager
def connect(hosts: str) -> Iterator[KazooClient]:
    retry = KazooRetry(max_tries=-1, max_delay=0.2, deadline=TIMEOUT / SECOND)
    zk = KazooClient(hosts, timeout=30, connection_retry=retry, command_retry=retry)
    zk.start(TIMEOUT / SECOND)
    try:
        yield zk
    finally:
        zk.stop()
        zk.close()


def run(demo: Demo) -> None:
    demo.part("Without it: each client writes to each copy")
    demo.say("Two clients each write to two separate servers, but they begin with different ones.")
    with Cluster(zookeeper=1) as first, Cluster(zookeeper=1) as second:
        servers = {1: first.zookeeper.hosts, 2: second.zookeeper.hosts}
        for client, value, server in ((1, "red", 1), (2, "blue", 2), (1, "red", 2), (2, "blue", 1)):
            with connect(servers[server]) as zk:
                zk.ensure_path("/color")
                zk.set("/color", value.encode())
                text = "setData: /color is now {value}"
                demo.message(f"client-{client}", f"server-{server}", text, value=value)
                demo.node(f"server-{server}", facts={"/color": zk.get("/color")[0].decode()})
        with connect(servers[1]) as one, connect(servers[2]) as two:
            a, b = (zk.get("/color")[0].decode() for zk in (one, two))
    demo.anomaly(a != b, "Both got the same writes, but one has {a} and the other {b}", a=a, b=b)

    demo.clear()
    demo.part("The mechanism: the leader gives each write its place in one order")
    with Cluster(zookeeper=3, log_level="debug") as cluster:
        ensemble = cluster.zookeeper
        old, state = ensemble.leader, ZabState(demo, ensemble)
        demo.say("A client writes through a follower, which passes the request to {leader}.", leader=old.name)
        demo.say("The leader numbers each write with a zxid: 0x100000002 is epoch 1, write 2, in hexadecimal.")
        demo.say("The epoch counts the leaders, so a new leader's zxids are higher than all earlier ones.")
        with connect(ensemble.followers[0].address) as zk:
            zk.sync("/")
            state.show()
            with demo.following(ensemble, BROADCAST, until=["PROPOSAL", "ACK", "COMMIT"], observe=state.observe):
                _, stat = zk.create("/orders", include_data=True)
                demo.event("client", "{path} is created with zxid {zxid:#x}", path="/orders", zxid=stat.czxid)
            state.show()

            def write(numbers: range) -> None:
                for number in numbers:
                    zk.retry(zk.ensure_path, f"/orders/{number}")  # A repeated attempt does no harm.
                demo.event("client", "{count} more writes are acknowledged", count=len(numbers))
                state.show()

            write(range(WRITES // 2))

            demo.part("A fault: the leader dies")
            with connect(old.address) as unlucky:
                zk.sync("/")
                state.show()
                demo.fault(old, "the leader is cut off from its followers")
                ensemble.cut(old)
                demo.node(old, status="cut off")
                reply = unlucky.create_async("/lost")
                demo.wait_for(lambda: reply.ready() or "/lost" in state.on_disk(old.name).values(), "the leader")
                demo.message("client", old, "create: {path} reaches no follower, and is not committed", path="/lost")
                state.show_log(old.name)
                demo.say(
                    "The others elect the member with the highest zxid, "
                    "or among equals the one with the highest number."
                )
                demo.say("It proposes a new epoch with LEADERINFO, and a majority must agree with ACKEPOCH.")
                with demo.following(
                    ensemble, ELECTION, until=["Notification", "LEADING, epoch"], observe=state.observe
                ):
                    demo.fault(old, "the leader is killed with SIGKILL")
                    old.kill()
                    demo.node(old, status="down", leads=False)
                    zk.retry(zk.sync, "/")
            ensemble.heal()
            write(range(WRITES // 2, WRITES))

        demo.say("The old leader starts again. It must catch up before it serves clients.")
        with demo.following(ensemble, CATCH_UP, until=["UPTODATE", "FOLLOWING, epoch"], observe=state.observe):
            old.start()
        state.show()
        present = {str(number) for number in range(WRITES)}
        for member in ensemble:
            with connect(member.address) as zk:
                zk.sync("/")
                present &= set(zk.get_children("/orders"))
        text = "{count} acknowledged, {present} present on all three members"
        demo.check(len(present) == WRITES, text, count=WRITES, present=len(present))
