// The load of services that send one event per request, against any Kafka cluster.
//
//	goload -bootstrap host:port,… -topic NAME -partitions N [-producers N] [-consumers N] [-transactions]
//
// Each producer is a separate idempotent client with acks=all and one record in flight. The program prints "begin"
// when it starts to measure, and one line of JSON when it stops, so that the caller can read the brokers' CPU time.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	recordBytes  = 200
	settleTime   = 700 * time.Millisecond // for the connections to all brokers
	startTimeout = 5 * time.Minute
)

var (
	bootstrap    = flag.String("bootstrap", "", "the bootstrap servers")
	topic        = flag.String("topic", "", "the topic")
	partitions   = flag.Int("partitions", 12, "the topic's number of partitions")
	producers    = flag.Int("producers", 64, "the number of producers")
	consumers    = flag.Int("consumers", 0, "the number of consumers, each of which reads the whole topic")
	transactions = flag.Bool("transactions", false, "send each record in its own transaction")
	seconds      = flag.Float64("seconds", 10, "the duration of the measurement")

	measuring        atomic.Bool
	consumed, failed atomic.Int64
	mutex            sync.Mutex
	latencies        []time.Duration
)

func newClient(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(strings.Split(*bootstrap, ",")...))...)
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func consume() {
	client := newClient(kgo.ConsumeTopics(*topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))
	for {
		count := client.PollFetches(context.Background()).NumRecords()
		if measuring.Load() {
			consumed.Add(int64(count))
		}
	}
}

// produce calls ready after its first attempt.
func produce(number int, ready func()) {
	options := []kgo.Opt{
		kgo.ProducerLinger(0),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
	}
	if *transactions {
		// The next run takes over this id, which aborts the transaction that this run leaves open.
		options = append(options, kgo.TransactionalID(fmt.Sprintf("goload-%d", number)))
	}
	client := newClient(options...)
	value := make([]byte, recordBytes)
	for {
		started := time.Now()
		err := send(client, value)
		took := time.Since(started)
		ready()
		if !measuring.Load() {
			continue
		}
		if err != nil {
			failed.Add(1)
			continue
		}
		mutex.Lock()
		latencies = append(latencies, took)
		mutex.Unlock()
	}
}

func send(client *kgo.Client, value []byte) error {
	ctx := context.Background()
	record := &kgo.Record{Topic: *topic, Partition: int32(rand.Intn(*partitions)), Value: value}
	if !*transactions {
		return client.ProduceSync(ctx, record).FirstErr()
	}
	if err := client.BeginTransaction(); err != nil {
		return err
	}
	err := client.ProduceSync(ctx, record).FirstErr()
	if endErr := client.EndTransaction(ctx, kgo.TransactionEndTry(err == nil)); err == nil {
		return endErr
	}
	return err
}

func acknowledged() int {
	mutex.Lock()
	defer mutex.Unlock()
	return len(latencies)
}

func main() {
	flag.Parse()
	for range *consumers {
		go consume()
	}
	var ready sync.WaitGroup
	ready.Add(*producers)
	for number := range *producers {
		go produce(number, sync.OnceFunc(ready.Done))
	}
	timeout := time.AfterFunc(startTimeout, func() { log.Fatalf("a producer got no response in %v", startTimeout) })
	ready.Wait()
	timeout.Stop()
	time.Sleep(settleTime)

	measuring.Store(true)
	fmt.Println("begin")
	began := time.Now()
	time.Sleep(time.Duration(*seconds * float64(time.Second)))
	// A cold JVM may need longer for its first responses.
	for acknowledged() == 0 && time.Since(began) < startTimeout {
		time.Sleep(settleTime)
	}
	elapsed := time.Since(began).Seconds()
	measuring.Store(false)

	mutex.Lock()
	if len(latencies) == 0 {
		log.Fatalf("no record was acknowledged, and %d failed", failed.Load())
	}
	slices.Sort(latencies)
	percentile := func(n int) float64 { return latencies[len(latencies)*n/100].Seconds() * 1000 }
	result := map[string]any{
		"records":  len(latencies),
		"seconds":  elapsed,
		"consumed": consumed.Load(),
		"failed":   failed.Load(),
		"p50_ms":   percentile(50),
		"p99_ms":   percentile(99),
	}
	if err := json.NewEncoder(os.Stdout).Encode(result); err != nil {
		log.Fatal(err)
	}
}
