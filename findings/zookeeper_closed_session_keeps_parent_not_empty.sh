#!/usr/bin/env bash
# ZooKeeper: deleting a parent fails with NOTEMPTY, although the close of the session that owned its only child, an
# ephemeral node, comes earlier in the transaction log.
#
# A failed write also gets a zxid, so the two responses show the order. The delete must arrive before the server has
# applied the close. A client that waits for the response of the close on a standalone server does not see this.
#
# Seen with ZooKeeper 3.10.0, standalone: "delete failed with -111 at zxid N+1, after the close at zxid N; children: 0".
# Workaround: after NOTEMPTY, list the children and repeat the delete.
# Requires Maven, Java 17 or later, and Python 3.
set -euo pipefail
folder=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$folder"' EXIT
cd "$folder"
dependency() {
    echo "<dependency><groupId>$1</groupId><artifactId>$2</artifactId><version>$3</version></dependency>"
}
cat >pom.xml <<POM
<project><modelVersion>4.0.0</modelVersion>
<groupId>finding</groupId><artifactId>finding</artifactId><version>1</version>
<dependencies>
$(dependency org.apache.zookeeper zookeeper 3.10.0)
$(dependency io.dropwizard.metrics metrics-core 4.1.12.1)
$(dependency org.xerial.snappy snappy-java 1.1.10.5)
</dependencies></project>
POM
mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:2.8:copy-dependencies -DoutputDirectory=lib
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
printf 'dataDir=%s/data\nclientPort=%s\nclientPortAddress=127.0.0.1\n' "$folder" "$port" >zoo.cfg
java -XX:TieredStopAtLevel=1 -Dzookeeper.admin.enableServer=false -cp "lib/*" \
    org.apache.zookeeper.server.ZooKeeperServerMain zoo.cfg >log 2>&1 &
python3 - "$port" <<'PYTHON'
import socket, sys, time
from struct import error, pack, unpack

CREATE, DELETE, GET_CHILDREN, CLOSE, NOTEMPTY = 1, 2, 8, -11, -111


def sized(data):
    return pack(">i", len(data)) + data


class Session:
    def __init__(self):
        self.socket = socket.create_connection(("127.0.0.1", int(sys.argv[1])), 10)
        self.input = self.socket.makefile("rb")
        self.socket.sendall(sized(pack(">iqiq", 0, 0, 30000, 0) + sized(bytes(16))))
        self.receive()

    def send(self, operation, body=b""):
        self.socket.sendall(sized(pack(">ii", 1, operation) + body))

    def receive(self):
        """Return the zxid, the error code and the body of a response."""
        frame = self.input.read(unpack(">i", self.input.read(4))[0])
        return *unpack(">qi", frame[4:16]), frame[16:]

    def create(self, path, ephemeral):
        open_acl = pack(">ii", 1, 31) + sized(b"world") + sized(b"anyone")
        self.send(CREATE, sized(path) + sized(b"") + open_acl + pack(">i", ephemeral))
        assert self.receive()[1] == 0


for _ in range(120):
    try:
        other = Session()
        break
    except (OSError, error):
        time.sleep(0.5)
else:
    sys.exit("the server did not start")
for attempt in range(100):
    parent, owner = b"/parent-%d" % attempt, Session()
    owner.create(parent, False)
    owner.create(parent + b"/child", True)
    owner.send(CLOSE)
    other.send(DELETE, sized(parent) + pack(">i", -1))
    (closed, _, _), (deleted, code, _) = owner.receive(), other.receive()
    if code == NOTEMPTY and deleted > closed:
        other.send(GET_CHILDREN, sized(parent) + b"\0")
        (children,) = unpack(">i", other.receive()[2][:4])
        print(f"delete failed with {code} at zxid {deleted}, after the close at zxid {closed}; children: {children}")
        sys.exit(children)
sys.exit("changed: no delete that followed the close failed in 100 attempts")
PYTHON
