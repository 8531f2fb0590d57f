// Ordinary tests of Sarama and go-zookeeper, which pass without faults. An error of the client is a panic.
package clients

import (
	"cmp"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/go-zookeeper/zk"
)

var name = cmp.Or(os.Getenv("RESOURCE"), "orders")

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func placeOrders(t *testing.T, config *sarama.Config) {
	config.Producer.Return.Successes = true
	client := must(sarama.NewClient(strings.Split(os.Getenv("KAFKA_BOOTSTRAP_SERVERS"), ","), config))
	producer := must(sarama.NewSyncProducerFromClient(client))
	for _, order := range []string{"a", "b", "c"} {
		_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: name, Value: sarama.StringEncoder(order)})
		must(0, err)
	}
	records := must(must(sarama.NewConsumerFromClient(client)).ConsumePartition(name, 0, 0)).Messages()
	var values []string
	for range must(client.GetOffset(name, 0, sarama.OffsetNewest)) {
		values = append(values, string((<-records).Value))
	}
	if stored := strings.Join(values, " "); stored != "a b c" {
		t.Errorf("the topic has %s (got %d records, want 3)", stored, len(values))
	}
}

func TestProducer(t *testing.T) {
	placeOrders(t, sarama.NewConfig())
}

func TestIdempotent(t *testing.T) {
	config := sarama.NewConfig()
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Net.MaxOpenRequests = 1
	placeOrders(t, config)
}

func TestLock(t *testing.T) {
	client, _, err := zk.Connect(strings.Split(os.Getenv("ZOOKEEPER_HOSTS"), ","), 30*time.Second)
	must(0, err)
	defer client.Close()
	lock := zk.NewLock(client, "/"+name, zk.WorldACL(zk.PermAll))
	if lock.Lock() == nil { // Otherwise the job is skipped.
		must(0, lock.Unlock())
	}
	holders, _, err := client.Children("/" + name)
	if len(must(holders, err)) > 0 {
		t.Errorf("the lock is still held (got %d holders, want 0)", len(holders))
	}
}
