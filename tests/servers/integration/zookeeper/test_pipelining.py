"""Pipelined writes, syncs and reads of one session get their responses in order, on every member.

Syncs also keep working after a sync from a connection whose session has moved.
"""

from contextlib import suppress
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss
from tests.support.clusters import running_cluster, zookeeper_spec
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.limits import TIMEOUT_S

pytestmark = pytest.mark.slow

ROUNDS = 150


@pytest.mark.parametrize(
    "kinds",
    [[OURS], [OURS] * 3, pytest.param([OURS, OURS, THEIRS], marks=pytest.mark.compat)],
    ids=["alone", "ours", "mixed"],
)
def test_pipelined_syncs_between_writes_complete(kinds: list[str], tmp_path: Path) -> None:
    with Ensemble(kinds, tmp_path) as ensemble:
        for member in ensemble.members:
            client = KazooClient(member.address)
            client.start()
            try:
                path = f"/at-{member.sid}"
                client.create(path)
                pending = []
                for number in range(ROUNDS):
                    pending += [client.set_async(path, b"%d" % number), client.sync_async(path), client.get_async(path)]
                responses = [one.get(timeout=TIMEOUT_S) for one in pending]
                assert [stat.version for stat in responses[::3]] == list(range(1, ROUNDS + 1))
                # A read sees the preceding write, and possibly later ones.
                assert all(int(value) >= number for number, (value, _) in enumerate(responses[2::3]))
            finally:
                client.stop()
                client.close()


def test_a_sync_over_the_old_connection_of_a_session_that_moved() -> None:
    """Whatever its outcome, that sync must not consume the response to another client's sync."""
    with running_cluster(zookeeper=zookeeper_spec(3)) as cluster:
        leader, follower = cluster.zookeeper.leader, cluster.zookeeper.followers[0]
        old, bystander = KazooClient(follower.address), KazooClient(follower.address)
        old.start()
        bystander.start()
        moved = KazooClient(leader.address, client_id=old.client_id)
        moved.start()
        try:
            moved.create("/moved")
            with suppress(ConnectionLoss):
                old.sync_async("/").get(timeout=TIMEOUT_S)
            for _ in range(3):
                assert bystander.sync_async("/").get(timeout=TIMEOUT_S) == "/"
        finally:
            for client in (moved, old, bystander):
                client.stop()
                client.close()
