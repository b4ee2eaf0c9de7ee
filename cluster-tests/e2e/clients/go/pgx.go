// Tests pgx with its pool, batches and COPY. Usage: pgx HOST:PORT.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgconn"
	"github.com/jackc/pgx/v4"
	"github.com/jackc/pgx/v4/pgxpool"
)

var ctx = context.Background()

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect[T comparable](found, wanted T) {
	if found != wanted {
		log.Panicf("found %v, wanted %v", found, wanted)
	}
}

// state returns the SQLSTATE of a statement's error.
func state(_ pgconn.CommandTag, err error) string {
	var refusal *pgconn.PgError
	if !errors.As(err, &refusal) {
		return fmt.Sprint(err)
	}
	return refusal.Code
}

func main() {
	url := "postgresql://test@" + os.Args[1] + "/alluvium?pool_max_conns=2&timezone=Asia/Tokyo"
	pool := must(pgxpool.Connect(ctx, url))
	defer pool.Close()
	must(pool.Exec(ctx, "CREATE STREAM jobs (id BIGINT, name TEXT, at TIMESTAMPTZ)"))
	at := time.Date(2024, 7, 1, 12, 0, 0, 0, time.UTC)

	batch := &pgx.Batch{}
	for id := 1; id <= 2; id++ {
		batch.Queue("INSERT INTO jobs VALUES ($1, $2, $3)", id, "queued", at)
	}
	check(pool.SendBatch(ctx, batch).Close())
	rows := pgx.CopyFromRows([][]any{{3, "copied", at}, {4, nil, nil}})
	expect(must(pool.CopyFrom(ctx, pgx.Identifier{"jobs"}, []string{"id", "name", "at"}, rows)), 2)

	var name string
	var found time.Time
	query := "SELECT name, at FROM jobs WHERE id = ANY($1) ORDER BY id LIMIT $2 OFFSET $3"
	check(pool.QueryRow(ctx, query, []int64{2, 3}, 1, 1).Scan(&name, &found))
	expect(name, "copied")
	expect(found.UTC(), at)
	expect(state(pool.Exec(ctx, "SELECT * FROM nowhere WHERE id = $1", 1)), "42P01")

	outer := must(pool.BeginTx(ctx, pgx.TxOptions{AccessMode: pgx.ReadOnly}))
	inner := must(outer.Begin(ctx))
	expect(state(inner.Exec(ctx, "INSERT INTO jobs (id) VALUES ($1)", 5)), "25006")
	check(inner.Rollback(ctx))
	var count int
	check(outer.QueryRow(ctx, "SELECT count(*) FROM jobs").Scan(&count))
	expect(count, 4)
	check(outer.Commit(ctx))
	fmt.Println("ok")
}
