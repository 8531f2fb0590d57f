"""A client of the key-value store that only reads, while its leader is cut off from the other members."""

from contextlib import closing, suppress
from pathlib import Path

from tests.support.processes import wait_until
from tests.support.up import Up

from quorate.cluster.control_client import ControlClient
from quorate.kv.client.errors import DeadlineExceededError
from quorate.kv.client.sync import Client


def test_reads_leave_a_partitioned_leader(tmp_path: Path) -> None:
    up = Up("--data-dir", str(tmp_path / "data"), "--services", "kv", "--faults", "--with-parent")
    try:
        with (
            Client(up.services()["kv"], timeout=60) as store,
            closing(ControlClient(str(tmp_path / "data"))) as control,
        ):
            store.put("key", b"value")
            wait_until(lambda: any(row["role"] == "leader" for row in control.request("members")), 60, "a leader")
            control.request("cut", member="kv/leader")

            def replaced() -> bool:
                roles = {row["role"] for row in control.request("members") if row["cut"]}
                return roles == {"electing"}

            def reads() -> bool:
                with suppress(DeadlineExceededError):
                    return store.get("key", timeout=3) is not None
                return False

            wait_until(replaced, 60, "the old leader steps down")
            wait_until(reads, 60, "a read from the majority")
    finally:
        up.end()
