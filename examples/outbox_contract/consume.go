package main

import (
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kgo"
)

// consume returns at the first error. If you call it again, it continues from the last committed offset.
func consume(ctx context.Context, db *pgxpool.Pool, brokers []string) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.ConsumerGroup("shipping"),
		kgo.ConsumeTopics("outbox.event.order"), kgo.DisableAutoCommit())
	if err != nil {
		return err
	}
	defer client.Close()
	for {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		for _, record := range fetches.Records() {
			if err := applyOnce(ctx, db, record); err != nil {
				return err
			}
		}
		if err := client.CommitUncommittedOffsets(ctx); err != nil {
			return err
		}
	}
}

func applyOnce(ctx context.Context, db *pgxpool.Pool, record *kgo.Record) error {
	index := slices.IndexFunc(record.Headers, func(header kgo.RecordHeader) bool { return header.Key == "id" })
	if index < 0 {
		return errors.New("the record has no header id")
	}
	return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		inserted, err := tx.Exec(ctx, "insert into quorate_inbox (consumer, id) values ($1, $2) on conflict do nothing",
			"shipping", record.Topic+"/"+string(record.Headers[index].Value))
		if err != nil || inserted.RowsAffected() == 0 {
			return err
		}
		_, err = tx.Exec(ctx, "insert into labels (order_id, address) values ($1, $2)",
			string(record.Key), string(record.Value))
		return err
	})
}
