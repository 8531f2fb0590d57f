"""A client of the key-value store that only reads, while its leader is cut off from the other members."""

from contextlib import suppress

from tests.support.clusters import running_cluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.clients.kv.errors import DeadlineExceededError
from quorate.clients.kv.sync import Client


def test_reads_leave_a_partitioned_leader() -> None:
    with running_cluster(kv=3) as cluster, Client(cluster.kv.hosts, timeout=TIMEOUT_S) as store:
        store.put("key", b"value")
        leader = cluster.kv.leader
        leader.cut()

        def reads() -> bool:
            with suppress(DeadlineExceededError):
                return store.get("key", timeout=3) is not None
            return False

        wait_until(lambda: leader.role == "electing", TIMEOUT_S, "the old leader steps down")
        wait_until(reads, TIMEOUT_S, "a read from the majority")
