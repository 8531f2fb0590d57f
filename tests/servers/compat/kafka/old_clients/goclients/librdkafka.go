//go:build librdkafka

package main

import (
	"context"
	"maps"
	"slices"

	"github.com/confluentinc/confluent-kafka-go/kafka"
)

const timeoutMs = 60000

// confluent-kafka-go 1.9.2 links librdkafka 1.9.2 statically. It has no admin calls for groups.
type librdkafkaClient struct {
	settings kafka.ConfigMap
}

func (c *librdkafkaClient) connect(address string, login []string) {
	c.settings = kafka.ConfigMap{"bootstrap.servers": address}
	if len(login) > 0 {
		c.settings = *c.with(kafka.ConfigMap{
			"security.protocol": "SASL_PLAINTEXT",
			"sasl.mechanism":    login[0],
			"sasl.username":     login[1],
			"sasl.password":     login[2],
		})
	}
}

func (c *librdkafkaClient) with(more kafka.ConfigMap) *kafka.ConfigMap {
	maps.Copy(more, c.settings)
	return &more
}

// deliver returns when all values are acknowledged. librdkafka would retry a failed login forever, so that ends it too.
func deliver(producer *kafka.Producer, topic string, values ...string) {
	for _, value := range values {
		check(producer.Produce(&kafka.Message{TopicPartition: kafka.TopicPartition{Topic: &topic}, Value: []byte(value)}, nil))
	}
	for pending := len(values); pending > 0; {
		switch event := (<-producer.Events()).(type) {
		case *kafka.Message:
			check(event.TopicPartition.Error)
			pending--
		case kafka.Error:
			if event.IsFatal() || event.Code() == kafka.ErrAuthentication {
				panic(event)
			}
		}
	}
}

func (c *librdkafkaClient) produce(topic, mode string, values []string) {
	more := kafka.ConfigMap{"compression.type": mode}
	if mode == "idempotent" {
		more = kafka.ConfigMap{"enable.idempotence": true}
	}
	producer := must(kafka.NewProducer(c.with(more)))
	defer producer.Close()
	deliver(producer, topic, values...)
}

func (c *librdkafkaClient) transact(topic, group string) {
	ctx := context.Background()
	producer := must(kafka.NewProducer(c.with(kafka.ConfigMap{"transactional.id": topic})))
	defer producer.Close()
	consumer := must(kafka.NewConsumer(c.with(kafka.ConfigMap{"group.id": group})))
	defer consumer.Close()
	check(producer.InitTransactions(ctx))
	for index, value := range []string{"committed", "aborted"} {
		check(producer.BeginTransaction())
		deliver(producer, topic, value)
		offsets := []kafka.TopicPartition{{Topic: &topic, Offset: kafka.Offset(index + 1)}}
		check(producer.SendOffsetsToTransaction(ctx, offsets, must(consumer.GetConsumerGroupMetadata())))
		if value == "committed" {
			check(producer.CommitTransaction(ctx))
		} else {
			check(producer.AbortTransaction(ctx))
		}
	}
}

func (c *librdkafkaClient) consume(topic, group string, count int) (values []string) {
	consumer := must(kafka.NewConsumer(c.with(kafka.ConfigMap{
		"group.id":           group,
		"auto.offset.reset":  "earliest",
		"enable.auto.commit": false,
		"fetch.wait.max.ms":  100,
	})))
	defer consumer.Close()
	check(consumer.Subscribe(topic, nil))
	for len(values) < count {
		values = append(values, string(must(consumer.ReadMessage(-1)).Value))
	}
	must(consumer.Commit())
	return values
}

func succeeded(err kafka.Error) {
	if err.Code() != kafka.ErrNoError {
		panic(err)
	}
}

func (c *librdkafkaClient) administer(command string, words []string) []string {
	ctx := context.Background()
	admin := must(kafka.NewAdminClient(&c.settings))
	defer admin.Close()
	switch command {
	case "create-topic":
		topics := []kafka.TopicSpecification{{Topic: words[0], NumPartitions: 1, ReplicationFactor: 1}}
		succeeded(must(admin.CreateTopics(ctx, topics))[0].Error)
	case "add-partition":
		succeeded(must(admin.CreatePartitions(ctx, []kafka.PartitionsSpecification{{Topic: words[0], IncreaseTo: 2}}))[0].Error)
	case "set-retention":
		entries := []kafka.ConfigEntry{{Name: "retention.ms", Value: words[1]}}
		resources := []kafka.ConfigResource{{Type: kafka.ResourceTopic, Name: words[0], Config: entries}}
		succeeded(must(admin.AlterConfigs(ctx, resources))[0].Error)
	case "get-retention":
		resources := []kafka.ConfigResource{{Type: kafka.ResourceTopic, Name: words[0]}}
		return []string{must(admin.DescribeConfigs(ctx, resources))[0].Config["retention.ms"].Value}
	case "list-topics":
		return slices.Collect(maps.Keys(must(admin.GetMetadata(nil, true, timeoutMs)).Topics))
	case "delete-topic":
		succeeded(must(admin.DeleteTopics(ctx, words))[0].Error)
	default:
		panic("unknown command " + command)
	}
	return nil
}

func newClient() client {
	return &librdkafkaClient{}
}
