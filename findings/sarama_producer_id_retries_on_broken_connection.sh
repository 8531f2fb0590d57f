#!/usr/bin/env bash
# Sarama: an idempotent producer repeats InitProducerId on the connection that has just broken, so no retry can succeed.
#
# If the connection breaks during that request, NewSyncProducer uses up Producer.Transaction.Retry.Max without opening
# another connection, and returns the error of the socket, although the broker is available all the time. More retries
# only delay the error. A transactional producer reconnects after the same failure.
#
# Seen with Sarama 1.45.2 and Kafka 4.4.0: "idempotent: 0 new connections, success: false", and
# "transactional: 1 new connections, success: true".
# Workaround: keep the number of retries low, and call NewSyncProducer again.
# Requires Go, Maven and a JDK 17 or later.
set -euo pipefail
folder=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$folder"' EXIT
cd "$folder"
cat >pom.xml <<'POM'
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId><artifactId>finding</artifactId><version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version>
    </dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.36</version></dependency>
  </dependencies>
</project>
POM
mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:2.8:copy-dependencies -DoutputDirectory=lib
read -r port controller < <(python3 -c 'import socket
print(*(s.getsockname()[1] for s in [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]))')
cat >server.properties <<PROPERTIES
process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$controller
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:$controller
log.dirs=$folder/data
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
PROPERTIES
java=(java -XX:TieredStopAtLevel=1 -cp "lib/*")
"${java[@]}" kafka.tools.StorageTool format --config server.properties --cluster-id MDEyMzQ1Njc4OWFiY2RlZg >log 2>&1 ||
    { cat log; exit 1; }
"${java[@]}" kafka.Kafka server.properties >>log 2>&1 &
until grep -q "Kafka Server started" log; do
    kill -0 $! || { cat log; exit 1; }
    sleep 0.5
done

cat >main.go <<'GO'
package main

import (
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"sync/atomic"

	"github.com/IBM/sarama"
)

const initProducerID = 22

// network breaks the connection of the first InitProducerId, and counts the later connections.
type network struct {
	broken atomic.Bool
	later  atomic.Int32
}

type connection struct {
	net.Conn
	owner *network
}

func (n *network) Dial(kind, address string) (net.Conn, error) {
	if n.broken.Load() {
		n.later.Add(1)
	}
	opened, err := net.Dial(kind, address)
	return connection{opened, n}, err
}

func (c connection) Write(request []byte) (int, error) {
	count, err := c.Conn.Write(request)
	if binary.BigEndian.Uint16(request[4:]) == initProducerID && !c.owner.broken.Swap(true) {
		c.Close()
	}
	return count, err
}

func main() {
	for _, kind := range []string{"idempotent", "transactional"} {
		config, links := sarama.NewConfig(), &network{}
		config.Version = sarama.V3_6_0_0
		config.Net.Proxy.Enable, config.Net.Proxy.Dialer, config.Net.MaxOpenRequests = true, links, 1
		config.Producer.Idempotent, config.Producer.RequiredAcks = true, sarama.WaitForAll
		config.Producer.Return.Successes = true
		config.Producer.Transaction.Retry.Max = 200
		if kind == "transactional" {
			config.Producer.Transaction.ID = "order"
		}
		_, err := sarama.NewSyncProducer(os.Args[1:], config)
		fmt.Printf("%s: %d new connections, success: %t\n", kind, links.later.Load(), err == nil)
	}
}
GO
go mod init finding 2>>log
go get github.com/IBM/sarama@v1.45.2 2>>log || { cat log; exit 1; }
go run -mod=mod . "127.0.0.1:$port" 2>>log | tee output || { cat log; exit 1; }
grep -q '^idempotent: 0 new connections, success: false$' output
grep -q '^transactional: [1-9][0-9]* new connections, success: true$' output
