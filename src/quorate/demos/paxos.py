"""Multi-Paxos: a value that a majority has accepted is chosen, and every later leader keeps it."""

from quorate.clients.kv import DeadlineExceededError
from quorate.clients.kv.sync import Client
from quorate.common.time_units import SECOND
from quorate.demos.narration import TIMEOUT, Demo, Lost
from quorate.demos.paxos_state import PaxosState
from quorate.testing import Cluster, Kv

# These lines are in the members' debug logs. A ballot consists of a round number and the proposing member's number.
SENT = r"to member (?P<to>\d): {} ballot (?P<ballot>[\d.]+)"
ELECTION = {
    SENT.format("Prepare"): "Prepare   ballot {ballot}: will you follow me?",
    SENT.format("Promise") + r".* last (?P<last>\d+)": (
        "Promise   ballot {ballot}: I reject lower ballots; my log ends at entry {last}"
    ),
    r"leading, ballot (?P<ballot>\S+)": "has a majority, and leads in ballot {ballot}",
    r"no leader": "has no leader",
}
REPLICATION = {
    SENT.format("Accept") + r", index (?P<first>\d+)": "Accept    ballot {ballot}, entry {first}: store this write",
    SENT.format("Accepted") + r", last (?P<last>\d+)": "Accepted  ballot {ballot}, entry {last} is on my disk",
    SENT.format("AcceptSync") + r", index (?P<first>\d+)": (
        "AcceptSync ballot {ballot}: make your log equal to mine from entry {first} on"
    ),
    SENT.format("Nack") + r", promised (?P<promised>\S+)": (
        "Nack      ballot {ballot}: rejected, because I have promised {promised}"
    ),
}
CUT_OFF = {  # OLD is the number of the member that is cut off.
    r"to member (?P<to>\d): Accept ballot (?P<ballot>\d+\.OLD), index": "Accept    ballot {ballot}: does not arrive",
    r"to member (?P<to>OLD): Prepare ballot (?P<ballot>[\d.]+)": "Prepare   ballot {ballot}: does not arrive",
}
WRITES = 100


def run(demo: Demo) -> None:
    demo.part("Without it: two servers, and each decides alone")
    demo.say("Alice and Bob book seat 7, at different servers. Each server checks that it is free.")
    with Cluster(kv=1) as first, Cluster(kv=1) as second:
        owners = set()
        for name, server, cluster in (("alice", "server-1", first), ("bob", "server-2", second)):
            with Client(cluster.kv.hosts, timeout=TIMEOUT / SECOND) as kv:
                kv.put("seat/7", name.encode(), version=0)  # only if the key does not exist
                demo.message(server, name, "confirms seat 7 for {name}", name=name)
                demo.node(server, facts={item.key: item.value.decode() for item in kv.list("seat/")})
                owners |= {item.value for item in kv.list("seat/")}
    demo.anomaly(len(owners) > 1, "The seat has {count} owners", count=len(owners))

    demo.clear()
    demo.part("The mechanism: a majority elects a leader, and a majority accepts each value")
    demo.say("Three members start. In phase 1, one sends Prepare, and it leads when a majority responds with Promise.")
    demo.say("A ballot numbers an attempt to lead: 2.3 is round 2, by member 3. The higher ballot wins.")
    members = Kv(3, config={"kv.election_timeout_ms": 2000})  # slow enough to watch
    with Cluster(kv=members, log_level="debug") as cluster, Client(cluster.kv.hosts, timeout=TIMEOUT / SECOND) as kv:
        store, chosen = cluster.kv, {}
        state = PaxosState(demo, store)

        def book(client: Client, key: str, name: bytes, timeout: float = TIMEOUT / SECOND) -> None:
            client.put(key, name, version=0, timeout=timeout)
            chosen[key] = name

        def check_copies() -> None:
            copies = []
            for member in store:
                with Client(
                    member.address, timeout=TIMEOUT / SECOND
                ) as one:  # Any member serves reads from its own copy.
                    copies.append({item.key: item.value for item in one.list()})
            present = sum(all(copy.get(key) == value for copy in copies) for key, value in chosen.items())
            text = "{count} acknowledged, {present} present on all three members"
            demo.check(copies == [chosen] * 3, text, count=len(chosen), present=present)
            state.show()

        with demo.following(store, ELECTION, until=["Prepare", "Promise"], history=True, observe=state.observe):
            book(kv, "seat/0", b"driver")
        state.show()
        demo.say("In phase 2, the leader sends each write in an Accept, as the next entry of the log.")
        demo.say("The write is chosen, which means final, when two of the three members have accepted it.")
        with demo.following(store, REPLICATION, until=["Accept ", "Accepted"], observe=state.observe):
            book(kv, "seat/7", b"alice")
            demo.event("client", "the write of {key} is chosen, and acknowledged", key="seat/7")
        state.show()
        for number in range(WRITES):
            book(kv, f"ticket/{number}", b"sold")
        demo.event("client", "{count} more writes are acknowledged", count=WRITES)
        state.show()
        check_copies()

        demo.part("A fault: the leader is cut off from the other members")
        demo.say("The old leader still gets a write for seat 8, but it is now a minority.")
        demo.say("A new leader's first Accept is an AcceptSync, which also replaces entries that differ from its own.")
        old = store.leader
        lost = {pattern.replace("OLD", old.name[-1]): Lost(text) for pattern, text in CUT_OFF.items()}
        with demo.following(store, lost | ELECTION | REPLICATION, until=["Promise", "leading"], observe=state.observe):
            demo.fault(old, "is cut off from the other members")
            store.cut(old)
            demo.node(old, status="cut off")
            try:
                book(kv, "seat/8", b"alice", timeout=0.5)
            except DeadlineExceededError:
                demo.event("client", "the write of {key} has no majority, and times out", key="seat/8")
            new = store.leader
        state.show()
        demo.say("The majority goes on, and gives seat 8 to Bob. Then the network is repaired.")
        demo.say("If the old leader still sends its old ballot, the others refuse it with a Nack.")
        with Client(new.address, timeout=TIMEOUT / SECOND) as majority:
            book(majority, "seat/8", b"bob")
            demo.event("client", "the write of {key} is chosen, and acknowledged", key="seat/8")
        state.show()
        with demo.following(store, ELECTION | REPLICATION, until=["AcceptSync"], observe=state.observe):
            demo.event(old, "is connected again")
            demo.node(old, status="up")
            store.heal()
            with Client(old.address, timeout=TIMEOUT / SECOND) as repaired:
                (seat,) = repaired.list("seat/8")
            demo.event(old, "now has {name} for seat 8", name=seat.value.decode())
        check_copies()
