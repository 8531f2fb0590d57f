// Run: go test
package shop

import (
	"strings"
	"testing"

	"github.com/IBM/sarama"

	"shop/quoratetest"
)

func TestALostResponseDoesNotDoubleAnOrder(t *testing.T) {
	cluster := quoratetest.Start(t, "--nodes", "1")
	brokers := strings.Split(cluster.Get(t, "KAFKA_BOOTSTRAP_SERVERS"), ",")
	cluster.AddRule(t, quoratetest.Rule{
		"service": "kafka", "action": "drop_response", "operation": "Produce", "topic": "retried",
	})

	if err := PlaceOrder(brokers, "retried", "apples"); err != nil {
		t.Fatalf("unexpected error: %v", err)
	}
	if got := count(t, brokers, "retried"); got != 1 {
		t.Errorf("got %d orders, want 1", got)
	}
}

// count returns the number of records in a topic with one partition.
func count(t *testing.T, brokers []string, topic string) int64 {
	t.Helper()
	client, err := sarama.NewClient(brokers, nil)
	if err != nil {
		t.Fatalf("unexpected error: %v", err)
	}
	defer client.Close()
	end, err := client.GetOffset(topic, 0, sarama.OffsetNewest)
	if err != nil {
		t.Fatalf("unexpected error: %v", err)
	}
	return end
}
