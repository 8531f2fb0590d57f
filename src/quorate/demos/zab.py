"""Zab: one leader numbers all writes, a majority logs each, and all members apply them in that order."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from kazoo.client import KazooClient
from kazoo.retry import KazooRetry

from quorate.common.time_units import SECOND
from quorate.demos.narration import TIMEOUT, Demo
from quorate.demos.server_trace import ServerTrace, Traced, named
from quorate.demos.zab_state import ZabState
from quorate.servers.consensus.zab.messages import State
from quorate.testing import Cluster, Member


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


def is_logged(member: Member, path: bytes) -> bool:
    """Return whether a member has written a path to its transaction log."""
    for file in Path(member.log).parent.rglob("log.*"):
        with file.open("rb") as log:
            if path in log.read(1 << 16):  # The rest is preallocated.
                return True
    return False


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
        trace, old, follower = ServerTrace(demo, ensemble, "zab"), ensemble.leader, ensemble.followers[0]
        with connect(follower.address) as zk, connect(old.address) as unlucky:
            _, stat = zk.create("/orders", include_data=True)
            state = ZabState(demo, ensemble, stat.czxid)
            demo.say("The leader numbers each write with a zxid: 0x100000004 is epoch 1, write 4, in hexadecimal.")
            demo.say("The epoch counts the leaders, so a new leader's zxids are higher than all earlier ones.")
            trace.take()
            demo.message("client", follower, "create: {path}", path="/orders/1")
            _, stat = zk.create("/orders/1", include_data=True)
            state.paths[stat.czxid] = "/orders/1"

            def broadcast(events: Sequence[Traced]) -> list[Traced]:
                return [each for each in events if each.event.fields.get("zxid") == stat.czxid]

            events = trace.take(lambda events: len(broadcast(events)) == 6)  # PROPOSAL, ACK and COMMIT, twice
            for each in [*named(events, "Service")[:1], *broadcast(events)]:
                state.show_message(each)
            demo.message(
                follower, "client", "OK: {path} is created with zxid {zxid:#x}", path="/orders/1", zxid=stat.czxid
            )

            demo.part("A fault: the leader dies with a write that no follower has")
            demo.fault(old, "the leader is cut off from its followers")
            ensemble.cut(old)
            demo.node(old, status="cut off")
            demo.message("client", old, "create: {path}", path="/orders/2")
            unlucky.create_async("/orders/2")
            proposals = named(trace.take(lambda events: len(named(events, "Proposals")) >= 2), "Proposals")
            for each in proposals[:2]:
                state.paths[each.event.fields["zxid"]] = "/orders/2"
                state.show_message(each, lost=True)
            demo.wait_for(lambda: is_logged(old, b"/orders/2"), "the leader")
            demo.fault(old, "the leader is killed with SIGKILL")
            old.kill()
            demo.node(old, status="down", leads=False)
            demo.say(
                "The others elect the member with the highest zxid, or among equals the one with the highest number."
            )
            zk.retry(zk.sync, "/")
            new = ensemble.leader
            events = [
                each for each in trace.take(lambda events: named(events, "UpToDate")) if each.receiver != old.name
            ]
            votes = {
                each.sender: each
                for each in named(events, "Notification")
                if each.event.fields["state"] == State.LOOKING
            }
            offer, agreement = (named(events, name)[-1] for name in ("LeaderInfo", "AckEpoch"))
            for each in [*sorted(votes.values(), key=lambda each: each.at), offer, agreement]:
                state.show_message(each)
            epoch = offer.event.fields["epoch"]
            demo.event(
                new, "leads in epoch {epoch}, since a majority has accepted it and has the same log", epoch=epoch
            )
            state.serves(new.name, True, epoch)
            state.serves(agreement.sender, False, epoch)
        ensemble.heal()

        demo.event(old, "starts again. It must make its log equal to the leader's before it serves clients")
        demo.node(old, role="looking", status="up")
        trace.take()
        old.start()
        events = trace.take(lambda events: named(events, "UpToDate"))
        for each in named(events, "LeaderInfo", "AckEpoch", "Trunc", "Snap", "UpToDate"):
            state.show_message(each)
        state.serves(old.name, False, epoch)
        copies = []
        for member in ensemble:
            with connect(member.address) as zk:
                zk.sync("/")
                copies.append(zk.get_children("/orders"))
        demo.check(copies == [["1"]] * 3, "All three members have the acknowledged write, and none has the other one")
    demo.say(
        "To test your own application, run quorate explore with the service zookeeper. It loses responses and expires "
        "sessions, as a failed leader or a partition can."
    )
