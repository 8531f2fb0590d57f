"""Reads the state of the Sentinel demo from the Redis servers, and from the sentinels' logs."""

from functools import partial
from typing import Any

from quorate.common.extras import importing
from quorate.demos.narration import Demo
from quorate.demos.replica_log import ReplicaLog, read_live
from quorate.testing import Member, SentinelService

with importing("demo", "this demo"):
    from redis import Redis, RedisError


class SentinelState:
    """Reports each server's role, replication offset and writes, and each sentinel's opinion and vote."""

    def __init__(self, demo: Demo, sentinels: SentinelService) -> None:
        self._demo = demo
        self._logs = {server: ReplicaLog() for server in sentinels.redis}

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

    def observe(self, name: str, line: str) -> None:
        """Report a sentinel's state from a line of its log. The line has names in place of addresses and ids."""
        node = self._demo.node
        match line.split():
            case ["+sdown", "master", *_]:
                node(name, facts={"master's state": "subjectively down"})
            case ["+odown", "master", *_]:
                node(name, facts={"master's state": "objectively down"})
            case ["+vote-for-leader", candidate, epoch]:
                node(name, facts={"vote": candidate, "epoch": epoch})
            case ["+elected-leader", *_]:
                node(name, leads=True)
            case ["+promoted-slave", "slave", _, server, *_]:
                node(server, role="master", leads=True)
            case ["+switch-master", _, _, server]:
                node(name, leads=False, facts={"master": server, "master's state": "ok"})


def _read(server: Member) -> tuple[dict[str, Any], set[int]]:
    with Redis.from_url(f"redis://{server.address}") as client:
        info, orders = client.pipeline(transaction=False).info("replication").smembers("orders").execute()
    return info, set(map(int, orders))
