"""The commands that remove or replace files do so in a real process, and keep what must stay."""

import contextlib
import socket
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from tests.servers.integration.kafka.raw_requests import Topic
from tests.support.kafka import OURS, Cluster
from tests.support.kv_cluster import KvCluster
from tests.support.limits import TIMEOUT_S

from quorate.cluster.admin_client import sockets

pytestmark = pytest.mark.slow


def quorate(*words: object, status: int = 0) -> str:
    """Run the program. Returns its standard output."""
    command = [sys.executable, "-m", "quorate", *map(str, words)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.returncode == status, done.stderr
    return done.stdout


def test_a_failed_backup_leaves_no_folder(tmp_path: Path) -> None:
    (tmp_path / "empty").mkdir()
    quorate("backup", "kv", tmp_path / "empty", tmp_path / "backups" / "new", status=2)
    assert not list((tmp_path / "backups").iterdir())


def test_backup_restarts_when_its_snapshot_is_replaced(tmp_path: Path) -> None:
    """The backup connects through a relay, which triggers a second backup before the first read."""
    for name in ("old", "new", "relay"):
        (tmp_path / name).mkdir()
    with KvCluster(tmp_path / "old", 1) as old, old.client() as store, socket.socket(socket.AF_UNIX) as listener:
        [member] = sockets(str(old.folder))
        listener.bind(str(tmp_path / "relay" / Path(member).name))
        listener.listen()

        def forward(source: socket.socket, target: socket.socket) -> None:
            with contextlib.suppress(OSError):
                while data := source.recv(1 << 16):
                    if b"?index=" in data and store.get("late") is None:
                        store.put("late", b"value")
                        quorate("backup", "kv", old.folder, tmp_path / "second")
                    target.sendall(data)
                target.shutdown(socket.SHUT_WR)

        def relay() -> None:
            with contextlib.suppress(OSError):
                while True:
                    with listener.accept()[0] as backup, socket.socket(socket.AF_UNIX) as upstream:
                        upstream.connect(member)
                        responses = threading.Thread(target=forward, args=(upstream, backup))
                        responses.start()
                        forward(backup, upstream)
                        responses.join()

        store.put("early", b"value")
        thread = threading.Thread(target=relay)
        thread.start()
        try:
            quorate("backup", "kv", tmp_path / "relay", tmp_path / "first")
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()
    with KvCluster(tmp_path / "new", 1, started=False) as new:
        (new.folder / "1.toml").write_text(new.configuration(1))
        quorate("restore", "kv", new.folder / "1.toml", tmp_path / "first")
        new.start(1)
        with new.client() as store:
            assert store.get("early") is not None
            assert store.get("late") is not None


def test_export_moves_old_kafka_metadata_aside(tmp_path: Path) -> None:
    with Cluster(OURS, tmp_path) as cluster:
        [node] = cluster.nodes
        Topic(node, "kept").create()
        assert node.stop() == 0
    folder = node.folder / "metadata" / "__cluster_metadata-0"
    (folder / "quorum-state").write_text("from before the takeover")
    snapshot = Path(quorate("kafka", "--export", node.config).strip())
    assert [path for path in folder.iterdir() if path.is_file()] == [snapshot]
    [kept] = folder.glob("quorate-*/before-quorum-state")
    assert kept.read_text() == "from before the takeover"
