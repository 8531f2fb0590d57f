"""Reads the state of the Sentinel demo from the Redis servers, and the events that the sentinels publish."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, NamedTuple

from quorate.common.extras import importing
from quorate.demos.narration import Demo
from quorate.demos.replica_log import ReplicaLog, read_live
from quorate.testing import Member, SentinelService, Service

with importing("demo", "this demo"):
    from redis import Redis, RedisError


class RedisState:
    """Reports each server's role, replication offset and writes."""

    def __init__(self, demo: Demo, servers: Service) -> None:
        self._demo = demo
        self._logs = {server: ReplicaLog() for server in servers}

    def show(self) -> None:
        """Report the servers. A dead server's writes are lost if no running one has them."""
        running = {
            server: read_live(self._demo, partial(_read, server), RedisError) for server in self._logs if server.pid
        }
        copies = [orders for _, orders in running.values()]
        for server, log in self._logs.items():
            if server in running:
                info, orders = running[server]
                log.update(dict.fromkeys(orders, ""))
                log.committed = max(set.intersection(*copies), default=-1)
                role = "master" if info["role"] == "master" else "replica"
                facts = {"replication offset": info["master_repl_offset"]}
                self._demo.node(server, role=role, leads=role == "master", facts=facts)
            elif lost := log.update(dict.fromkeys(log.entries.keys() & set.union(*copies), "")):
                self._demo.node(server, facts={"lost writes": len(lost)})
            self._demo.node(server, log=log.ranges(), marker="replicated")


class Published(NamedTuple):
    """An event of a sentinel: its channel, such as ``+sdown``, and the words of its message."""

    at: float
    sentinel: str
    channel: str
    words: list[str]


class SentinelState:
    """Reports each sentinel's opinion of the master, and the steps of a failover."""

    def __init__(self, demo: Demo, sentinels: SentinelService) -> None:
        self._demo, self._sentinels = demo, sentinels
        self._names = {server.address: server.name for server in sentinels.redis}
        """The names of the servers by their addresses, and of the sentinels by their ids."""
        self._events: list[Published] = []
        for member in sentinels:
            with Redis.from_url(f"redis://{member.address}", decode_responses=True) as sentinel:
                self._names[sentinel.execute_command("SENTINEL MYID")] = member.name
                # After a stall of this machine, a sentinel distrusts its timers for 30 s, and starts no failover.
                demo.wait_for(lambda: not sentinel.info("sentinel")["sentinel_tilt"], "the end of TILT mode")
        self.show_master()

    def show_master(self) -> None:
        master = self._sentinels.master.name
        for member in self._sentinels:
            self._demo.node(member, role="sentinel", leads=False, facts={"master": master, "master's state": "ok"})

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record the events of the failover that the block causes, until its leader has finished it."""
        with ExitStack() as stack:
            subscriptions = {}
            for member in self._sentinels:
                client = stack.enter_context(Redis.from_url(f"redis://{member.address}", decode_responses=True))
                subscriptions[member.name] = subscription = stack.enter_context(client.pubsub())
                subscription.psubscribe("*")
                self._demo.wait_for(subscription.get_message, "the protocol's events")  # the confirmation

            def has_ended() -> bool:
                now = time.time()
                for name, subscription in subscriptions.items():
                    while message := subscription.get_message():
                        self._events.append(Published(now, name, message["channel"], message["data"].split()))
                return any(event.channel == "+failover-end" for event in self._events)

            yield
            self._demo.wait_for(has_ended, "the protocol's events")

    def _last(self, channel: str, sentinel: str = "") -> Published:
        return [each for each in self._events if each.channel == channel and sentinel in ("", each.sentinel)][-1]

    def show_election(self) -> None:
        """Show the recorded events of the sentinel that has won, and the votes for it."""
        demo, elected = self._demo, self._last("+elected-leader")
        leader, epoch = elected.sentinel, self._last("+new-epoch", elected.sentinel).words[0]
        # The first +sdown is the master's. Another one follows the failover, which makes that server a replica.
        suspected = next(each for each in self._events if (each.channel, each.sentinel) == ("+sdown", leader))
        demo.event(leader, "+sdown: the master does not answer me (subjectively down)", at=suspected.at)
        for member in self._sentinels:  # The others notice it at about the same time, which the picture leaves out.
            demo.node(member, facts={"master's state": "subjectively down" if member.name == leader else None})
        down = self._last("+odown", leader)
        agreeing, quorum = down.words[-1].split("/")
        text = "+odown: {count} sentinels agree, and the quorum is {quorum} (objectively down)"
        demo.event(leader, text, at=down.at, count=agreeing, quorum=quorum)
        demo.node(leader, facts={"master's state": "objectively down"})
        text = "+try-failover: votes for itself in epoch {epoch}, and asks the others for their votes"
        demo.event(leader, text, at=self._last("+try-failover", leader).at, epoch=epoch)
        for vote in self._events:
            if vote.channel == "+vote-for-leader" and (self._names[vote.words[0]], vote.words[1]) == (leader, epoch):
                if vote.sentinel != leader:
                    text = "+vote-for-leader: you have my vote in epoch {epoch}"
                    demo.message(vote.sentinel, leader, text, at=vote.at, epoch=epoch)
                demo.node(vote.sentinel, facts={"vote": leader})
        demo.event(leader, "+elected-leader: has a majority, and runs the failover", at=elected.at)
        demo.node(leader, leads=True)

    def show_promotion(self) -> None:
        promoted = self._last("+promoted-slave")
        server = self._names[promoted.words[1]]
        self._demo.message(promoted.sentinel, server, "SLAVEOF NO ONE: you are now the master", at=promoted.at)
        self._demo.node(server, role="master", leads=True)

    def show_reconfiguration(self) -> None:
        sent, master = self._last("+slave-reconf-sent"), self._names[self._last("+promoted-slave").words[1]]
        text = "SLAVEOF: replicate from {master}"
        self._demo.message(sent.sentinel, self._names[sent.words[1]], text, at=sent.at, master=master)


def _read(server: Member) -> tuple[dict[str, Any], set[int]]:
    with Redis.from_url(f"redis://{server.address}") as client:
        info, orders = client.pipeline(transaction=False).info("replication").smembers("orders").execute()
    return info, set(map(int, orders))
