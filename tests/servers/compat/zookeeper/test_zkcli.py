"""Apache's Java command-line client (ZooKeeperMain) prints the same output for an Apache and a Quorate server.

Times, session ids and ports are masked. Each zxid is replaced by its rank among the zxids in the output.
"""

import re
import subprocess
from pathlib import Path

import pytest
from tests.support.ensembles import OURS, THEIRS, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import QUICK_JAVA, classpath, why_no_apache
from tests.support.recordings import Recording

pytestmark = pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())

ALICE = "alice:6uFZ/nqXlMNqhG5wUN6ah9DrlVY="

COMMANDS: dict[str, list[str]] = {
    "nodes": [
        "create /a one",
        "create /a two",
        "create /missing/b",
        "create /a/b",
        "create -e /a/e mortal",
        "create -s /a/s- seq",
        "create -s -e /a/se- both",
        "create -s /a/s- seq",
        "create relative",
        "create /trailing/",
        "create /a/e/child",
        "get /a",
        "get -s /a",
        "get /missing",
        "set /a two",
        "set -s /a three",
        "set -v 0 /a four",
        "set -v 2 /a four",
        "stat /a",
        "stat /missing",
        "ls /",
        "ls -s /a",
        "ls -R /a",
        "ls /missing",
        "getAllChildrenNumber /a",
        "getAllChildrenNumber /missing",
        "getEphemerals /",
        "getEphemerals /a/e",
        "getEphemerals /elsewhere",
        "sync /a",
        "sync /missing",
        "delete /a",
        "delete -v 7 /a/b",
        "delete -v 0 /a/b",
        "delete /missing",
        "deleteall /a",
        "deleteall /missing",
        "ls /",
        "delete /zookeeper",
        "delete /",
    ],
    "deep trees": [
        "create /deep",
        *[f"create /deep/{x}" for x in "abc"],
        *[f"create /deep/{x}/{y}" for x in "abc" for y in "xyz"],
        "ls -R /deep",
        "deleteall /deep -b 2",
        "ls -R /",
    ],
    "container and TTL nodes": [
        "create -c /container data",
        "get -s /container",
        "create -c -e /both",
        "create -t 60000 /ttl data",
        "get -s /ttl",
        "create -s -t 60000 /ttl- data",
        "create -t 0 /bad data",
        "create -t -5 /bad data",
        "create -t 999999999999999 /bad data",
        "create -e -t 1000 /bad data",
        "create /container/child",
        "delete /container/child",
        "create /ttl/child",
        "delete /ttl/child",
        "ls /",
    ],
    "access lists": [
        "create /acl data",
        "getAcl /acl",
        "getAcl -s /acl",
        f"setAcl /acl digest:{ALICE}:r",
        "getAcl /acl",
        "get /acl",
        "set /acl x",
        "addauth digest alice:wonder",
        "whoami",
        "get /acl",
        "set /acl x",
        "create /auth data auth::cdrwa",
        "getAcl /auth",
        "setAcl /acl ip:10.0.0.0/33:r",
        "setAcl /acl nosuch:x:r",
        "setAcl /acl digest:malformed:r",
        "setAcl -v 9 /acl world:anyone:cdrwa",
        "setAcl -v 1 -s /acl world:anyone:cdrwa",
        "setAcl -R /acl world:anyone:r",
        "set /acl now",
        "whoami",
    ],
    "quotas": [
        "create /q data",
        "setquota -n 2 /q",
        "listquota /q",
        "setquota -b 100 /q",
        "listquota /q",
        "create /q/1 x",
        "create /q/2 x",
        "create /q/3 x",
        "listquota /q",
        "setquota -N 5 /q",
        "listquota /q",
        "setquota -n 2 /q/1",
        "get /zookeeper/quota/q/zookeeper_limits",
        "get /zookeeper/quota/q/zookeeper_stats",
        "delquota -n /q",
        "listquota /q",
        "delquota /q",
        "listquota /q",
        "ls -R /zookeeper",
        "setquota -n 2 /missing",
    ],
    "watches": [
        "create /w data",
        "get -w /w",
        "set /w more",
        "ls -w /w",
        "create /w/c",
        "addWatch -m PERSISTENT /w",
        "addWatch /w",
        "set /w again",
        "create /w/c/d",
        "removewatches /w",
        "set /w unseen",
        "removewatches /missing",
        "deleteall /w",
    ],
    "an unknown scheme": ["create /before x", "addauth nosuch scheme"],
    "the server": ["version", "whoami", "config", "config -s", "reconfig -remove 1", "nonsense", "ls", "history"],
}


def run(member: Member, commands: list[str]) -> tuple[list[str], list[str]]:
    """Return the client's output and, separately, its watch events.

    The events arrive asynchronously, so they are sorted. The "Closed" event is omitted, because the client prints it
    only if it does not exit first.
    """
    result = subprocess.run(
        [
            "java",
            "-Xmx128m",
            *QUICK_JAVA,
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=off",
            "-cp",
            classpath(),
            "org.apache.zookeeper.ZooKeeperMain",
            "-server",
            member.address,
        ],
        input="".join(f"{command}\n" for command in [*commands, "quit"]),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    lines = [unordered(line) for line in result.stdout.splitlines() if line and line != "WATCHER::"]
    # An event shows its zxid, which depends on the epoch. ``test_differential`` compares those.
    events = sorted(
        re.sub(r" zxid: -?\d+", "", line)
        for line in lines
        if line.startswith("WatchedEvent") and "state:Closed" not in line
    )
    return normalized([line for line in lines if not line.startswith("WatchedEvent")]), events


def unordered(line: str) -> str:
    """Sort a list of ephemerals such as ``[/a, /b]``, whose order comes from a hash set."""
    return f"[{', '.join(sorted(line[1:-1].split(', ')))}]" if re.fullmatch(r"\[/.*\]", line) else line


def normalized(lines: list[str]) -> list[str]:
    text = "\n".join(lines) + "\n"
    identities = re.compile(r"(?<=Auth scheme: User\n)((?:ip|digest): .*\n)+")
    text = identities.sub(lambda found: "\n".join([*sorted(found[0].splitlines()), ""]), text)  # also from a hash set
    text = re.sub(r"time = .*", "time = TIME", text)
    text = re.sub(r"(127\.0\.0\.1|localhost):\d+(:\d+)?", "HOST", text)
    text = re.sub(r"ephemeralOwner = 0x(?!0$)\w+", "ephemeralOwner = SESSION", text, flags=re.MULTILINE)
    shown = sorted({int(zxid, 16) for zxid in re.findall(r"Zxid = (0x\w+)", text)})
    return re.sub(r"Zxid = (0x\w+)", lambda found: f"Zxid = #{shown.index(int(found[1], 16))}", text).splitlines()


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.soak)], ids=["standalone", "follower"])
def test_the_java_client_sees_no_difference(count: int, recording: Recording, tmp_path: Path) -> None:
    def outputs(kind: str) -> dict[str, tuple[list[str], list[str]]]:
        settings = {"extendedTypesEnabled": "true", "enforceQuota": "true"}
        with Ensemble([kind] * count, tmp_path / kind, settings=settings) as ensemble:
            member = next(member for member in ensemble.members if member.mode in ("standalone", "follower"))
            return {subject: run(member, commands) for subject, commands in COMMANDS.items()}

    theirs, ours = recording.responses(lambda: outputs(THEIRS)), outputs(OURS)
    for subject, commands in COMMANDS.items():
        expected, got = theirs[subject], ours[subject]
        assert len(expected[0]) >= len(commands) / 2, f"{subject}: the output is too short:\n{expected[0]}"
        assert "\n".join(got[0]) == "\n".join(expected[0]), subject
        assert got[1] == expected[1], f"{subject}: watch events"
