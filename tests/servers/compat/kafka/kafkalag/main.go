// Prints a consumer group's lag as kafka_exporter and Burrow compute it: with Sarama, from the committed offsets and
// the log end offsets.
//
//	kafkalag HOST:PORT[,HOST:PORT…] GROUP TOPIC
//
// Each output line has a partition, its committed offset, its log end offset, and the number of group members.
package main

import (
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/IBM/sarama"
)

func main() {
	if len(os.Args) != 4 {
		log.Fatal("expected: kafkalag HOST:PORT[,HOST:PORT…] GROUP TOPIC")
	}
	group, topic := os.Args[2], os.Args[3]
	config := sarama.NewConfig()
	config.Version = sarama.V2_0_0_0
	client, err := sarama.NewClient(strings.Split(os.Args[1], ","), config)
	check(err)
	admin, err := sarama.NewClusterAdminFromClient(client)
	check(err)
	defer admin.Close()
	partitions, err := client.Partitions(topic)
	check(err)
	groups, err := admin.DescribeConsumerGroups([]string{group})
	check(err)
	committed, err := admin.ListConsumerGroupOffsets(group, map[string][]int32{topic: partitions})
	check(err)
	for _, partition := range partitions {
		end, err := client.GetOffset(topic, partition, sarama.OffsetNewest)
		check(err)
		fmt.Println(partition, committed.GetBlock(topic, partition).Offset, end, len(groups[0].Members))
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
