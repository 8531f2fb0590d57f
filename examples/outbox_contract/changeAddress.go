package main

import (
	"context"
	"strconv"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

func changeAddress(ctx context.Context, db *pgxpool.Pool, id int64, address string) error {
	return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		// The UPDATE locks the row, so it must come before the event.
		updated, err := tx.Exec(ctx, "update orders set address = $1 where id = $2", address, id)
		if err != nil {
			return err
		}
		if updated.RowsAffected() == 0 {
			return pgx.ErrNoRows
		}
		_, err = tx.Exec(ctx, `insert into quorate_outbox (id, aggregatetype, aggregateid, type, payload)
			values (gen_random_uuid(), 'order', $1, 'address-changed', $2)`,
			strconv.FormatInt(id, 10), []byte(address))
		return err
	})
}
