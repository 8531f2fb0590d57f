//go:build sarama

package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/Shopify/sarama"
	"github.com/xdg-go/scram"
)

// Sarama does not negotiate API versions. It derives them from the configured Kafka version.
type saramaClient struct {
	brokers []string
	login   []string
}

type scramClient struct {
	*scram.ClientConversation
	hash scram.HashGeneratorFcn
}

func (s *scramClient) Begin(user, password, authzID string) error {
	s.ClientConversation = must(s.hash.NewClient(user, password, authzID)).NewConversation()
	return nil
}

func (c *saramaClient) connect(address string, login []string) {
	c.brokers, c.login = []string{address}, login
}

func (c *saramaClient) config() *sarama.Config {
	config := sarama.NewConfig()
	config.Version = sarama.V2_8_0_0
	config.Admin.Timeout = time.Minute
	config.Producer.Return.Successes = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Producer.Retry.Max = 300
	config.Producer.Transaction.Retry.Max = 600
	config.Net.MaxOpenRequests = 1
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Offsets.AutoCommit.Enable = false
	// Without a retention time, Sarama 1.38 sends OffsetCommit v1, which Apache Kafka 4.0 removed.
	config.Consumer.Offsets.Retention = 24 * time.Hour
	config.Consumer.Group.Session.Timeout = time.Minute
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	config.Consumer.MaxWaitTime = 100 * time.Millisecond
	if len(c.login) > 0 {
		sasl := &config.Net.SASL
		sasl.Enable, sasl.Mechanism, sasl.User, sasl.Password = true, sarama.SASLMechanism(c.login[0]), c.login[1], c.login[2]
		hash := map[string]scram.HashGeneratorFcn{"SCRAM-SHA-256": scram.SHA256, "SCRAM-SHA-512": scram.SHA512}[c.login[0]]
		sasl.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &scramClient{hash: hash} }
	}
	return config
}

func send(producer sarama.SyncProducer, topic string, values ...string) {
	var messages []*sarama.ProducerMessage
	for _, value := range values {
		messages = append(messages, &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)})
	}
	check(producer.SendMessages(messages))
}

func (c *saramaClient) produce(topic, mode string, values []string) {
	config := c.config()
	if mode == "idempotent" {
		config.Producer.Idempotent = true
	} else {
		check(config.Producer.Compression.UnmarshalText([]byte(mode)))
	}
	producer := must(sarama.NewSyncProducer(c.brokers, config))
	defer producer.Close()
	send(producer, topic, values...)
}

func (c *saramaClient) transact(topic, group string) {
	config := c.config()
	config.Producer.Idempotent, config.Producer.Transaction.ID = true, topic
	producer := must(sarama.NewSyncProducer(c.brokers, config))
	defer producer.Close()
	for index, value := range []string{"committed", "aborted"} {
		check(producer.BeginTxn())
		send(producer, topic, value)
		offsets := map[string][]*sarama.PartitionOffsetMetadata{topic: {{Offset: int64(index + 1)}}}
		check(producer.AddOffsetsToTxn(offsets, group))
		if value == "committed" {
			check(producer.CommitTxn())
		} else {
			check(producer.AbortTxn())
		}
	}
}

type collector struct {
	count  int
	values []string
}

func (*collector) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*collector) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (c *collector) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		session.MarkMessage(message, "")
		if c.values = append(c.values, string(message.Value)); len(c.values) == c.count {
			break
		}
	}
	session.Commit()
	return nil
}

func (c *saramaClient) consume(topic, name string, count int) []string {
	group := must(sarama.NewConsumerGroup(c.brokers, name, c.config()))
	defer group.Close()
	handler := &collector{count: count}
	for len(handler.values) < count {
		check(group.Consume(context.Background(), []string{topic}, handler))
	}
	return handler.values
}

func (c *saramaClient) administer(command string, words []string) []string {
	admin := must(sarama.NewClusterAdmin(c.brokers, c.config()))
	defer admin.Close()
	switch command {
	case "create-topic":
		check(admin.CreateTopic(words[0], &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1}, false))
	case "add-partition":
		check(admin.CreatePartitions(words[0], 2, nil, false))
	case "set-retention":
		check(admin.AlterConfig(sarama.TopicResource, words[0], map[string]*string{"retention.ms": &words[1]}, false))
	case "get-retention":
		resource := sarama.ConfigResource{Type: sarama.TopicResource, Name: words[0], ConfigNames: []string{"retention.ms"}}
		return []string{must(admin.DescribeConfig(resource))[0].Value}
	case "list-topics":
		return slices.Collect(maps.Keys(must(admin.ListTopics())))
	case "delete-topic":
		check(admin.DeleteTopic(words[0]))
	case "list-groups":
		return slices.Collect(maps.Keys(must(admin.ListConsumerGroups())))
	case "describe-group":
		return []string{must(admin.DescribeConsumerGroups(words))[0].State}
	case "get-offset":
		offsets := must(admin.ListConsumerGroupOffsets(words[0], map[string][]int32{words[1]: {0}}))
		return []string{fmt.Sprint(offsets.GetBlock(words[1], 0).Offset)}
	case "delete-group":
		check(admin.DeleteConsumerGroup(words[0]))
	default:
		panic("unknown command " + command)
	}
	return nil
}

func newClient() client {
	return &saramaClient{}
}
