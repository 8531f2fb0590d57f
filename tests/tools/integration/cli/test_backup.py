"""``quorate backup`` of running members, and ``quorate restore`` to a new cluster."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import BadVersionError
from kazoo.security import make_digest_acl
from tests.support.clock import time_option
from tests.support.ensembles import OURS, Ensemble
from tests.support.kv_cluster import KvCluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

from quorate.cli.main import main
from quorate.clients.kv.errors import ConflictError
from quorate.common.time_units import DAY
from quorate.errors import CorruptionError, UsageError
from quorate.node.store import config as nodeconfig
from quorate.node.store import directory
from quorate.servers.kv.protocol.admin_paths import SOCKET

pytestmark = pytest.mark.slow


def quorate(*words: object, status: int = 0) -> str:
    """Run the command in this process. Return its standard output, or its standard error if it is expected to fail."""
    output, stderr = StringIO(), StringIO()
    with redirect_stdout(output), redirect_stderr(stderr):
        assert main([*map(str, words)]) == status, stderr.getvalue()
    return stderr.getvalue() if status else output.getvalue()


class Load:
    """Writes continuously in a thread. ``done`` counts the acknowledged writes."""

    def __init__(self, write: Callable[[int], object]) -> None:
        self.done = 0
        self._write = write
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def _run(self) -> None:
        while not self._over.is_set():
            self._write(self.done)
            self.done += 1

    @contextmanager
    def running(self) -> Iterator[Load]:
        self._thread.start()
        try:
            yield self
        finally:
            self._over.set()
            self._thread.join()


@contextmanager
def connected(ensemble: Ensemble) -> Iterator[KazooClient]:
    client = KazooClient(ensemble.addresses, timeout=20.0)
    client.start(TIMEOUT_S)
    yield client
    client.stop()
    client.close()


def pair(client: KazooClient, number: int) -> None:
    """Update two znodes in one transaction."""
    transaction = client.transaction()
    transaction.create(f"/load/{number}")
    transaction.set_data("/left", b"%d" % number)
    transaction.set_data("/right", b"%d" % number)
    assert not [result for result in transaction.commit() if isinstance(result, Exception)]


def test_zookeeper_backup_and_restore(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    with Ensemble(["quorate"] * 3, tmp_path / "old", {"snapCount": "50"}) as old, connected(old) as client:
        for path in ("/load", "/left", "/right", "/locks"):
            client.create(path)
        client.create("/mine", ephemeral=True)
        with Load(lambda number: pair(client, number)).running() as load:
            # The load triggers several snapshots.
            wait_until(lambda: load.done >= 200, TIMEOUT_S, "200 writes")
            before = load.done
            follower = next(member for member in old.members if member.mode == "follower")
            assert "znodes as of zxid" in quorate("backup", "zookeeper", follower.config, backup)
            assert "already exists" in quorate("backup", "zookeeper", follower.config, backup, status=2)
        # Later writes are lost, and their versions and sequence numbers must not be reused.
        seen = client.set("/left", b"lost")
        sequence = client.create("/locks/n-", sequence=True)
        for _ in range(3):
            seen = client.set("/left", b"lost")
        new = Ensemble(["quorate"] * 3, tmp_path / "new")
        running = (tmp_path / "new/1.cfg").read_text()
        (tmp_path / "running.cfg").write_text(
            running.replace(str(new.members[0].election_port), str(old.members[0].election_port))
        )
        assert "a member runs at 127.0.0.1" in quorate(
            "restore", "zookeeper", tmp_path / "running.cfg", backup, status=2
        )
    when = time_option()
    for member in new.members:
        quorate("restore", "zookeeper", member.config, backup, when)
        assert "a backup must be restored to an empty data folder" in quorate(
            "restore", "zookeeper", member.config, backup, status=2
        )
    with new, connected(new) as client:
        numbers = sorted(map(int, client.get_children("/load")))
        assert numbers == list(range(len(numbers)))
        assert len(numbers) >= before, "acknowledged before the backup began"
        left, stat = client.get("/left")
        assert left == client.get("/right")[0] == b"%d" % numbers[-1], "the backup is a consistent snapshot"
        assert client.exists("/mine") is None
        assert stat.version > seen.version
        with pytest.raises(BadVersionError):
            client.set("/left", b"stale", version=seen.version)
        assert client.create("/locks/n-", sequence=True) > sequence
        assert client.set("/left", b"").mzxid > seen.mzxid


def test_backup_needs_no_permission_on_the_root(tmp_path: Path) -> None:
    with Ensemble([OURS], tmp_path) as ensemble, connected(ensemble) as client:
        client.set_acls("/", [make_digest_acl("root", "secret", all=True)])
        quorate("backup", "zookeeper", ensemble.members[0].config, tmp_path / "backup")


def test_backup_of_stopped_member_fails_at_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.node.maintenance.backup._TIMEOUT", 1 * DAY)  # the test hangs if the backup waits
    (port,) = free_ports(1)
    (tmp_path / "zoo.cfg").write_text(f"dataDir={tmp_path}/data\nclientPort={port}\n")
    output = quorate("backup", "zookeeper", tmp_path / "zoo.cfg", tmp_path / "backup", status=2)
    assert output.startswith(f"quorate: no member serves at localhost:{port}; ")
    assert not list(tmp_path.glob("backup*"))


@pytest.mark.compat
def test_apache_zookeeper_reads_a_backup(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    with Ensemble(["quorate"], tmp_path / "ours") as ours, connected(ours) as client:
        client.create("/ours", b"1")
        quorate("backup", "zookeeper", ours.members[0].config, backup)
    theirs = Ensemble(["apache"], tmp_path / "theirs")
    quorate("restore", "zookeeper", theirs.members[0].config, backup)
    with theirs, connected(theirs) as client:
        assert client.get("/ours")[0] == b"1"
        client.set("/ours", b"2")
        quorate("backup", "zookeeper", theirs.members[0].config, tmp_path / "again")
    assert [path.name[:9] for path in (tmp_path / "again/version-2").iterdir()] == ["snapshot."]


def test_kv_backup_and_restore(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    folders = [tmp_path / name for name in ("old", "new")]
    for folder in folders:
        folder.mkdir()
    with KvCluster(folders[0]) as old, old.client() as store:
        store.put("held", b"", lease=store.lease(600).id)
        with Load(lambda number: store.put(f"load/{number:06}", b"%d" % number)).running() as load:
            wait_until(lambda: load.done >= 100, TIMEOUT_S, "100 writes")
            before = load.done
            assert " bytes" in quorate("backup", "kv", folders[0], backup)
        seen = store.put("load/000000", b"lost")
        running = tmp_path / "running.toml"
        running.write_text((folders[0] / "1.toml").read_text().replace('data_dir = "kv/1/data"', 'data_dir = "none"'))
        assert "a member runs at" in quorate("restore", "kv", running, backup, status=2)
    new = KvCluster(folders[1], started=False)
    when = time_option()
    for sid in range(1, 4):
        file = folders[1] / f"{sid}.toml"
        file.write_text(new.configuration(sid))
        assert "keys; revisions continue after" in quorate("restore", "kv", file, backup, when)
        assert "must be restored to an empty data folder" in quorate("restore", "kv", file, backup, status=2)
    with new:
        for sid in range(1, 4):
            new.start(sid)
        new.wait()
        with new.client() as store:
            items = store.list("load/")
            assert [item.value for item in items] == [b"%d" % number for number in range(len(items))]
            assert len(items) >= before, "acknowledged before the backup began"
            assert store.get("held") is None, "the client may have released the lease since"
            assert store.put("load/000000", b"another second version") > seen
            with pytest.raises(ConflictError):
                store.put("load/000000", b"stale", version=2)


@pytest.mark.parametrize("size", [1, 3])
def test_second_zookeeper_restore_repeats_no_zxid_or_version(tmp_path: Path, size: int) -> None:
    """Each restore has new directories, as after a loss of all machines, so nothing tells it of the earlier one."""
    with Ensemble([OURS], tmp_path / "old") as old, connected(old) as client:
        client.create("/a")
        quorate("backup", "zookeeper", old.members[0].config, tmp_path / "backup")
    seen = []
    for name in ("first", "second"):
        restored, options = Ensemble([OURS] * size, tmp_path / name), [time_option()] * (size > 1)
        for member in restored.members:
            quorate("restore", "zookeeper", member.config, tmp_path / "backup", *options)
        with restored, connected(restored) as client:
            seen.append([(client.set("/a", b""), client.create("/a/n-", sequence=True)) for _ in range(20)])
    first, second = seen
    assert second[0][0].mzxid > first[-1][0].mzxid
    assert not {stat.version for stat, _ in first} & {stat.version for stat, _ in second}
    assert not {name for _, name in first} & {name for _, name in second}


def test_second_kv_restore_repeats_no_revision_version_or_lease(tmp_path: Path) -> None:
    for name in ("old", "first", "second"):
        (tmp_path / name).mkdir()
    with KvCluster(tmp_path / "old", 1) as old, old.client() as store:
        store.put("a", b"")
        quorate("backup", "kv", old.folder, tmp_path / "backup")
    highest = (0, 0, 0)
    for name in ("first", "second"):
        with KvCluster(tmp_path / name, 1, started=False) as new:
            (new.folder / "1.toml").write_text(new.configuration(1))
            quorate("restore", "kv", new.folder / "1.toml", tmp_path / "backup")
            new.start(1)
            with new.client() as store:
                for _ in range(20):
                    numbers = store.put("a", b""), store.list("a")[0].modified, store.lease(600).id
                    assert all(number > before for number, before in zip(numbers, highest, strict=True))
                    highest = numbers


def test_restore_refuses_a_time_that_could_repeat_numbers(tmp_path: Path) -> None:
    with Ensemble([OURS], tmp_path / "old") as old, connected(old):
        quorate("backup", "zookeeper", old.members[0].config, tmp_path / "backup")
    first, second, _ = Ensemble([OURS] * 3, tmp_path / "new").members
    words, now = ("restore", "zookeeper", first.config, tmp_path / "backup"), int(time.time())
    assert "Restore every member with --time" in quorate(*words, status=2)
    for wrong in (now - 3600, now + 3600):
        assert "not within the last 15 minutes" in quorate(*words, "--time", wrong, status=2)
    assert not (first.folder / "version-2").exists()
    quorate(*words, "--time", now)
    (first.folder / "version-2").rename(tmp_path / "backup/unused")
    assert "was already restored with the time" in quorate(*words, "--time", now, status=2)
    (snapshot,) = (tmp_path / "backup/unused").glob("snapshot.*")
    assert "numbers from a later time" in quorate(*words[:2], second.config, snapshot, "--time", now - 1, status=2)


def test_incomplete_zookeeper_backup_is_rejected(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    with Ensemble(["quorate"], tmp_path / "old") as old, connected(old) as client:
        client.create("/here")
        quorate("backup", "zookeeper", old.members[0].config, backup)
    (snapshot,) = (backup / "version-2").iterdir()
    assert [path.stat().st_mode & 0o077 for path in (backup, snapshot)] == [0, 0], "a backup holds all clients' data"
    new = Ensemble(["quorate"], tmp_path / "new").members[0].config
    snapshot.write_bytes(snapshot.read_bytes()[: snapshot.stat().st_size // 2])
    assert "has no complete snapshot" in quorate("restore", "zookeeper", new, backup, status=2)
    snapshot.unlink()
    assert "has no complete snapshot" in quorate("restore", "zookeeper", new, backup, status=2)


def test_incomplete_kv_backup_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "backup/snapshots").mkdir(parents=True)
    file = tmp_path / "1.toml"
    file.write_text(KvCluster(tmp_path, 1, started=False).configuration(1))
    assert "snapshots has no snapshot" in quorate("restore", "kv", file, tmp_path / "backup", status=2)
    assert not (tmp_path / "kv/1/data/snapshots").exists()


def test_a_data_folder_may_be_relative_and_new(tmp_path: Path) -> None:
    with Ensemble(["quorate"], tmp_path / "old") as old:
        quorate("backup", "zookeeper", old.members[0].config, tmp_path / "backup")
    (tmp_path / "zoo.cfg").write_text(f"dataDir=data\nclientPort={free_ports(1)[0]}\n")
    command = [sys.executable, "-m", "quorate", "restore", "zookeeper", "zoo.cfg", "backup"]
    subprocess.run(command, cwd=tmp_path, check=True, timeout=TIMEOUT_S)
    assert list(tmp_path.glob("data/version-2/snapshot.*"))


@pytest.mark.parametrize(("size", "change"), [(1, "identity"), (1, "addresses"), (3, "addresses"), (3, "cluster")])
def test_restore_that_a_refusal_suggests_works_as_printed(tmp_path: Path, size: int, change: str) -> None:
    with KvCluster(tmp_path, size) as old:
        with old.client() as store:
            store.put("kept", b"1")
        leader = old.leader()
    new = KvCluster(tmp_path, size, started=False) if change == "addresses" else old
    files = {sid: tmp_path / f"{sid}.toml" for sid in range(1, size + 1)}
    for sid, file in files.items():
        text = new.configuration(sid)
        file.write_text(re.sub("cluster = .*", 'cluster = "other"', text) if change == "cluster" else text)
    config = nodeconfig.load(str(files.pop(leader)))
    if change == "identity":
        Path(config.data_dir, directory.FILE).unlink()
    with pytest.raises((UsageError, CorruptionError)) as refusal:
        directory.check(config)
    (printed,) = re.findall(r"`quorate (restore kv .*?)`", str(refusal.value))
    words = shlex.split(printed)
    copies = [nodeconfig.load(str(file)) for file in files.values()]
    for other in copies:
        shutil.rmtree(other.data_dir)
        shutil.copytree(config.data_dir, other.data_dir, ignore=shutil.ignore_patterns(SOCKET))
    results = {quorate(*words).partition(": ")[2]}
    results |= {quorate("restore", "kv", other.file, other.data_dir, *words[4:]).partition(": ")[2] for other in copies}
    (result,) = results
    assert result.startswith("1 keys; ")
    assert all(directory.check(restored).has_log for restored in (config, *copies))


@pytest.mark.parametrize("snapshots", [False, True])
def test_restore_from_copy_of_kv_data_folder(tmp_path: Path, snapshots: bool) -> None:
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    with KvCluster(tmp_path / "old", 1) as old, old.client() as store:
        store.put("before", b"1")
        if snapshots:
            # The backup leaves a snapshot in the member's folder that lacks the later writes.
            quorate("backup", "kv", tmp_path / "old", tmp_path / "backup")
        store.put("after", b"2")
    new = KvCluster(tmp_path / "new", 1, started=False)
    file = tmp_path / "new/1.toml"
    file.write_text(new.configuration(1))
    assert ": 2 keys; " in quorate("restore", "kv", file, tmp_path / "old/kv/1/data")
    with new:
        new.start(1)
        new.wait()
        with new.client() as store:
            assert [item.value for item in store.list("")] == [b"2", b"1"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root restores for others")
def test_a_restored_folder_belongs_to_the_members_user(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    with Ensemble(["quorate"], tmp_path / "old") as old:
        quorate("backup", "zookeeper", old.members[0].config, backup)
    new = Ensemble(["quorate"], tmp_path / "new").members[0].config
    folder = next(Path(line[8:]) for line in new.read_text().splitlines() if line.startswith("dataDir="))
    os.chown(folder, 54321, 54321)
    for above in (folder, *folder.parents):
        mode = above.stat().st_mode
        if not mode & 0o001:
            above.chmod(mode | 0o011)
    # A subprocess is needed because the command drops root privileges.
    subprocess.run([sys.executable, "-m", "quorate", "restore", "zookeeper", new, backup], check=True)
    assert {path.stat().st_uid for path in (folder / "version-2", *(folder / "version-2").iterdir())} == {54321}


def test_copy_with_truncated_log_is_rejected(tmp_path: Path) -> None:
    for name in ("kv", "zookeeper"):
        (tmp_path / name).mkdir()
    with KvCluster(tmp_path / "kv", 1) as cluster:
        with cluster.client() as store:
            store.put("before", b"1")
            log = next((tmp_path / "kv/kv/1/data/journal").iterdir())
            old = log.read_bytes()
            store.put("after", b"2")
        cluster.kill(1, signal.SIGTERM)
    log.write_bytes(old)
    copy = (tmp_path / "kv/kv/1/data").rename(tmp_path / "copy")
    assert "its superblock shows" in quorate("restore", "kv", tmp_path / "kv/1.toml", copy, status=1)
    (copy / "quorate.superblock").unlink()
    assert ": 1 keys; " in quorate("restore", "kv", tmp_path / "kv/1.toml", copy)

    with Ensemble([OURS], tmp_path / "zookeeper", {"preAllocSize": "64"}) as ensemble:
        (member,) = ensemble.members
        with connected(ensemble) as client:
            client.create("/before")
            log = next((member.folder / "version-2").glob("log.*"))
            old = log.read_bytes()
            client.create("/after")
        member.stop()
        log.write_bytes(old)
        shutil.copytree(member.folder, tmp_path / "znodes")
        member.wipe()
        assert "shows that it was durable" in quorate(
            "restore", "zookeeper", member.config, tmp_path / "znodes", status=1
        )
