// Drives the examples of docs/fix/outbox-contract.md, which test_contract.py adds to this package.
// Each line of the input file is an order's id, a space and an address.
package main

import (
	"context"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgxpool"
)

func main() {
	ctx := context.Background()
	db := must(pgxpool.New(ctx, os.Getenv("DATABASE_URL")))
	for _, line := range strings.Split(string(must(os.ReadFile(os.Args[1]))), "\n") {
		id, address, _ := strings.Cut(line, " ")
		go func() {
			if err := changeAddress(ctx, db, must(strconv.ParseInt(id, 10, 64)), address); err != nil {
				log.Fatal(err)
			}
		}()
	}
	log.Fatal(consume(ctx, db, strings.Split(os.Getenv("KAFKA_BOOTSTRAP_SERVERS"), ",")))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
