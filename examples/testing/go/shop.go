// Package shop is the application under test. It publishes orders to Kafka.
package shop

import (
	"errors"
	"os"

	"github.com/IBM/sarama"
)

// PlaceOrder publishes an order. With BUG=1, its producer has Sarama's default, and is not idempotent.
func PlaceOrder(brokers []string, topic, item string) error {
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Idempotent = os.Getenv("BUG") == ""
	config.Net.MaxOpenRequests = 1
	// A new cluster needs a moment for a new topic, and for the first producer id. Sarama's own retries for that id
	// reuse a broken connection, so a new producer tries again.
	config.Metadata.Retry.Max = 240
	producer, err := sarama.NewSyncProducer(brokers, config)
	for attempt := 1; err != nil && !errors.Is(err, sarama.ErrOutOfBrokers) && attempt < 12; attempt++ {
		producer, err = sarama.NewSyncProducer(brokers, config)
	}
	if err != nil {
		return err
	}
	defer producer.Close()
	_, _, err = producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(item)})
	return err
}
