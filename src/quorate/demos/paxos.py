"""Multi-Paxos: a value that a majority has accepted is chosen, and every later leader keeps it."""

from pathlib import Path

from quorate.clients.kv import ConflictError
from quorate.clients.kv.sync import Client
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.demos.narration import TIMEOUT, Demo
from quorate.demos.paxos_state import PaxosState
from quorate.demos.server_trace import ServerTrace, named
from quorate.testing import Cluster, Kv, Service

ELECTION_TIMEOUT = 2 * SECOND


def all_have(store: Service, seats: dict[str, bytes]) -> bool:
    """Return whether each running member has exactly these seats. A member serves reads from its own copy."""
    copies = []
    for member in store:
        if member.pid:
            with Client(member.address, timeout=TIMEOUT / SECOND) as kv:
                copies.append({item.key: item.value for item in kv.list()})
    return all(copy == seats for copy in copies)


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
    with Cluster(
        kv=Kv(3, config={"kv.election_timeout_ms": ELECTION_TIMEOUT // MILLISECOND}), log_level="debug"
    ) as cluster:
        store = cluster.kv
        trace, state, old = ServerTrace(demo, store, "paxos"), PaxosState(demo, store), store.leader
        demo.say("A ballot numbers an attempt to lead: 2.3 is round 2, by member 3. The higher ballot wins.")
        demo.say("In phase 1, a member sends Prepare. It leads once a majority, itself included, has promised.")
        state.show_election(trace.take(lambda events: len(named(events, "AcceptSync")) >= 2), old.name)
        demo.event(old, "has a majority, and leads")
        demo.node(old, role="leader", leads=True)
        informed, lagging = store.followers

        with Client(old.address, timeout=TIMEOUT / SECOND) as kv:

            def book(key: str, name: str, unreachable: str = "") -> None:
                trace.take()
                demo.message("client", old, "put: {key}={name}, if the seat is free", key=key, name=name)
                kv.put(key, name.encode(), version=0)
                events = trace.take(lambda events: len(named(events, "Accepted")) >= (1 if unreachable else 2))
                accept = next(each.event for each in named(events, "Accept") if each.event.fields["entries"])
                state.writes[accept.fields["first"]] = f"{key}={name}"
                for each in named(events, "Accept", "Accepted"):
                    if state.carried(each) or each.event.name == "Accepted":
                        state.show_message(each, lost=each.receiver == unreachable)
                demo.message(
                    old, "client", "OK: a majority has accepted {key}={name}, so it is chosen", key=key, name=name
                )
                state.show_chosen()

            # Let the client open its session, and all members log that, so that the next entry is a booking.
            kv.delete("seat/7")
            all_have(store, {})
            demo.say(
                "In phase 2, the leader sends each write in an Accept. The write is chosen, which means final, when a "
                "majority has stored it."
            )
            book("seat/7", "alice")
            demo.check(all_have(store, {"seat/7": b"alice"}), "All three members have the same owner for seat 7")
            state.show_chosen()

            demo.part("A fault: the leader dies, and its successor must adopt what a majority may have accepted")
            demo.fault(lagging, "is cut off from the leader")
            lagging.cut(old)
            demo.node(lagging, status="cut off")
            book("seat/8", "bob", unreachable=lagging.name)

        demo.fault(old, "the leader is killed with SIGKILL")
        old.kill()
        demo.node(old, status="down", leads=False)
        demo.node(lagging, status="up")
        demo.fault(informed, "restarts with a long election timeout, so that the other member tries to lead first")
        informed.kill()
        # Either member could win, but only the one that lacks the write shows the rule.
        config = next(Path(informed.log).parent.glob("*.toml"))
        patient = f"election_timeout_ms = {TIMEOUT // MILLISECOND}"
        config.write_text(
            config.read_text().replace(f"election_timeout_ms = {ELECTION_TIMEOUT // MILLISECOND}", patient)
        )
        trace.take()
        informed.start()
        new = store.leader
        events = trace.take(lambda events: named(events, "Accepted"))
        adopted = state.show_election(events, new.name)
        sync, accepted = (named(events, name)[-1] for name in ("AcceptSync", "Accepted"))
        text = "leads. It must adopt {listed}, because a majority may have accepted that"
        demo.event(new, text, at=sync.at, listed=", ".join(adopted))
        demo.node(new, role="leader", leads=True)
        state.show_sender(sync)
        demo.message(new, sync.receiver, "AcceptSync: accept my log, now in my ballot", at=sync.at)
        state.show_message(accepted)
        with Client(new.address, timeout=TIMEOUT / SECOND) as kv:
            demo.message("client", new, "put: {key}={name}, if the seat is free", key="seat/8", name="carol")
            state.show_chosen()
            try:
                kv.put("seat/8", b"carol", version=0)
            except ConflictError:
                demo.message(new, "client", "Conflict: the seat is taken")
        kept = all_have(store, {"seat/7": b"alice", "seat/8": b"bob"})
        demo.check(
            kept and adopted == ["seat/8=bob"], "The new leader has kept both bookings, and no seat has two owners"
        )
    demo.say(
        "A client cannot tell whether a failed leader has committed its write. To test your own application, run "
        "quorate explore. It loses the response to each write, and reports an effect that happens twice."
    )
