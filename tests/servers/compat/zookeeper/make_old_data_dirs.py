"""Generates ``testdata/``: data directories of an old ZooKeeper version, for the upgrade tests.

    python -m tests.servers.compat.zookeeper.make_old_data_dirs 3.4.14

It needs Java and Maven, which downloads that version. Each ensemble has three members and runs the same short workload.
The outputs are:

- ``VERSION-log``: one member's directory with only a log, as it is before the first periodic snapshot.
- ``VERSION-snapshots``: the directories of all members, whose snapshots were taken at different times.

The preallocated zeros are stripped from the log files.
"""

import shutil
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

from kazoo.client import KazooClient
from kazoo.retry import KazooRetry
from kazoo.security import make_acl, make_digest_acl
from tests.support.processes import ServerProcess, four_letter_word, free_ports, wait_until

TESTDATA = Path(__file__).parent / "testdata"
_POM = """<project><modelVersion>4.0.0</modelVersion><groupId>old</groupId><artifactId>old</artifactId>\
<version>1</version>
<dependencies><dependency><groupId>org.apache.zookeeper</groupId><artifactId>zookeeper</artifactId>
<version>{}</version></dependency></dependencies></project>
"""


def fetch(version: str, folder: Path) -> str:
    """Download a ZooKeeper version and return its class path."""
    (folder / "pom.xml").write_text(_POM.format(version))
    subprocess.run(["mvn", "-q", "dependency:copy-dependencies", "-DoutputDirectory=lib"], cwd=folder, check=True)
    return ":".join(sorted(str(jar) for jar in (folder / "lib").glob("*.jar")))


def write_some(client: KazooClient) -> None:
    client.create("/app", b"old")
    for index in range(5):
        client.create(f"/app/n{index}", b"%d" % index)
    client.set("/app/n1", b"changed")
    client.delete("/app/n2")
    readable = make_acl("world", "anyone", read=True)
    client.create("/app/own", b"", acl=[readable, make_digest_acl("user", "password", all=True)])
    client.create("/app/sequence-", b"", sequence=True)
    client.create("/app/ephemeral", b"gone with the session", ephemeral=True)
    with client.transaction() as transaction:
        transaction.create("/app/multi", b"one")
        transaction.set_data("/app", b"two")


def run(classpath: str, folder: Path, snap_count: int) -> None:
    """Start an ensemble, run the workload and stop it. The files of member N are in ``folder/N``."""
    ports = free_ports(9)
    lines = [f"server.{sid}=127.0.0.1:{ports[sid + 2]}:{ports[sid + 5]}" for sid in (1, 2, 3)]
    members: list[ServerProcess] = []
    for sid in (1, 2, 3):
        data, config = folder / str(sid), folder / f"{sid}.cfg"
        data.mkdir(parents=True)
        (data / "myid").write_text(f"{sid}\n")
        own = [f"dataDir={data}", f"clientPort={ports[sid - 1]}", "tickTime=1000", "initLimit=10", "syncLimit=5"]
        config.write_text("\n".join([*own, *lines, ""]))
        java = ["java", "-cp", classpath, f"-Dzookeeper.snapCount={snap_count}"]
        members.append(
            ServerProcess(
                [*java, "org.apache.zookeeper.server.quorum.QuorumPeerMain", str(config)], folder / f"{sid}.log"
            )
        )
    try:
        for member in members:
            member.start()
        for port in ports[:3]:
            wait_until(partial(_serves, port), 60, f"the member at {port} serves")
        client = KazooClient(
            ",".join(f"127.0.0.1:{port}" for port in ports[:3]), connection_retry=KazooRetry(max_tries=-1, max_delay=1)
        )
        client.start(60)
        write_some(client)
        client.stop()
        client.close()
    finally:
        for member in members:
            member.stop()


def _serves(port: int) -> bool:
    return "Mode: " in four_letter_word("127.0.0.1", port, "srvr")


def keep(source: Path, name: str) -> None:
    target = TESTDATA / name
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir(parents=True)
    for file in (source / "version-2").iterdir():
        data = file.read_bytes()
        (target / file.name).write_bytes(data.rstrip(b"\0") if file.name.startswith("log.") else data)


def main(version: str) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        classpath = fetch(version, folder)
        run(classpath, folder / "log", 100_000)
        # A member that joined late received a snapshot.
        members = [folder / "log" / str(sid) for sid in (1, 2, 3)]
        keep(next(one for one in members if not list(one.glob("version-2/snapshot.*"))), f"{version}-log")
        run(classpath, folder / "snapshots", 10)
        for sid in (1, 2, 3):
            keep(folder / "snapshots" / str(sid), f"{version}-snapshots/{sid}")


if __name__ == "__main__":
    main(*sys.argv[1:])
