package postgres_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// This example sums a column as of one moment. Its runner has no database, so the read fails.
func ExampleReaderOf() {
	var runner txn.Runner // a service uses the runner that it was created with
	ctx := context.Background()
	var total int64
	err := postgres.ReaderOf(runner).Read(ctx, storage.Snapshot, func(tx postgres.Tx) error {
		return tx.QueryRow(ctx, "SELECT sum(balance)::bigint FROM account").Scan(&total)
	})
	fmt.Println(txn.CodeOf(err) == errcode.Unimplemented)
	// Output: true
}

// A service takes the keys of new instances from a sequence, as the other programs that use the table do.
func ExampleOpenSequence() {
	numbers, err := postgres.OpenSequence(os.Getenv("RKCY_POSTGRES_DSN"), "invoice_id_seq")
	if err != nil {
		log.Fatal(err)
	}
	defer numbers.Close()
	fmt.Println(numbers.Next(context.Background()))
}
