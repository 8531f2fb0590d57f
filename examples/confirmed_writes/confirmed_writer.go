package main

import (
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
)

type ConfirmedWriter struct {
	client  *redis.Client
	timeout time.Duration
}

func NewConfirmedWriter(sentinels []string, name string, timeout time.Duration) *ConfirmedWriter {
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		SentinelAddrs: sentinels,
		MasterName:    name,
		MaxRetries:    -1, // A retry could apply a write twice. 0 would mean three retries.
		ReadTimeout:   timeout + 2*time.Second,
	})
	return &ConfirmedWriter{client, timeout}
}

func (w *ConfirmedWriter) Execute(ctx context.Context, queue func(redis.Pipeliner)) error {
	pipe := w.client.Pipeline()
	queue(pipe)
	pipe.Publish(ctx, "quorate:confirm", "")
	wait := pipe.Do(ctx, "wait", 1, w.timeout.Milliseconds())
	commands, _ := pipe.Exec(ctx) // Its error can be redis.Nil, which hides later ones.
	for _, command := range commands {
		if err := command.Err(); err != nil && !errors.Is(err, redis.Nil) {
			return err
		}
	}
	if replicas, _ := wait.Int(); replicas < 1 {
		return errors.New("no replica acknowledged the write")
	}
	return nil
}
