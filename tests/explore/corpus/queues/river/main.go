// A request inserts a River job. A worker ships the order in the transaction that completes the job, as in ../pg_boss.
// The handler is not idempotent, so it relies on River to stop a late worker. In River 0.51.3, JobCompleteTx accepts a
// late worker, but the job's context has always expired by then. IGNORE_DEADLINE=1 removes that protection.
package main

import (
	"context"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

type ShipArgs struct{ Order int }

func (ShipArgs) Kind() string { return "ship" }

type ShipWorker struct {
	river.WorkerDefaults[ShipArgs]
	pool *pgxpool.Pool
}

func (worker *ShipWorker) Work(ctx context.Context, job *river.Job[ShipArgs]) error {
	if os.Getenv("IGNORE_DEADLINE") == "1" {
		ctx = context.WithoutCancel(ctx)
	}
	return pgx.BeginFunc(ctx, worker.pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "INSERT INTO shipments VALUES ($1)", job.Args.Order); err != nil {
			return err
		}
		_, err := river.JobCompleteTx[*riverpgxv5.Driver](ctx, tx, job)
		return err
	})
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	pool := must(pgxpool.New(ctx, os.Getenv("DATABASE_URL")))
	driver := riverpgxv5.New(pool)
	switch os.Args[1] {
	case "migrate":
		must(must(rivermigrate.New(driver, nil)).Migrate(ctx, rivermigrate.DirectionUp, nil))
	case "worker":
		workers := river.NewWorkers()
		river.AddWorker(workers, &ShipWorker{pool: pool})
		client := must(river.NewClient(driver, &river.Config{
			Queues:  map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: 1}},
			Workers: workers,
			// The search cannot move a Go program's clock, so the lease must be short.
			JobTimeout:           5 * time.Second,
			RescueStuckJobsAfter: 6 * time.Second,
		}))
		if err := client.Start(ctx); err != nil {
			log.Fatal(err)
		}
		<-client.Stopped()
	default:
		client := must(river.NewClient(driver, &river.Config{}))
		http.HandleFunc("POST /orders/1", func(response http.ResponseWriter, request *http.Request) {
			if _, err := client.Insert(request.Context(), ShipArgs{Order: 1}, nil); err != nil {
				response.WriteHeader(http.StatusInternalServerError)
			}
		})
		log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], nil))
	}
}
