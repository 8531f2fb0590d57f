// Writes eight rows in each way that an argument names, and prints "ok", the SQLSTATE, or "lost".
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

func write(ctx context.Context, conn *pgx.Conn, way string) (err error) {
	insert := "insert into by_" + way + " values ($1)"
	switch way {
	case "statement":
		_, err = conn.Exec(ctx, insert, 1)
	case "transaction":
		err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, insert, 1)
			return err
		})
	case "batch":
		batch := &pgx.Batch{}
		batch.Queue("select 1")
		batch.Queue(insert, 1)
		err = conn.SendBatch(ctx, batch).Close()
	case "copy":
		_, err = conn.CopyFrom(ctx, pgx.Identifier{"by_copy"}, []string{"id"}, pgx.CopyFromRows([][]any{{1}}))
	}
	return err
}

func main() {
	ctx := context.Background()
	for _, way := range os.Args[1:] {
		conn, err := pgx.Connect(ctx, "sslmode=prefer")
		if err != nil {
			log.Fatal(err)
		}
		for range 8 {
			var refusal *pgconn.PgError
			if err := write(ctx, conn, way); err == nil {
				fmt.Println("ok")
			} else if errors.As(err, &refusal) {
				fmt.Println(refusal.Code)
			} else {
				fmt.Println("lost")
			}
		}
	}
}
