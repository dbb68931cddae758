package memstore_test

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/memstore"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The in-memory target rejects an update that it has already applied.
func ExampleMemory() {
	target := memstore.NewMemory(account.AccountMapping())
	value, err := proto.Marshal(&account.Account{Id: "alice", Balance: 7})
	if err != nil {
		fmt.Println(err)
		return
	}
	batch := storageapi.Batch{
		Partition: storageapi.Partition{Concern: account.AccountConcern, Generation: 1},
		Changes:   []*rkcyv1.Change{{Key: "alice", After: &rkcyv1.Instance{Value: value, Version: 1}}},
	}
	update := storageapi.Update{To: storageapi.Position{CutNumber: 1}, Batches: []storageapi.Batch{batch}}
	fmt.Println(target.Apply(context.Background(), update))
	fmt.Println(target.Apply(context.Background(), update))
	fmt.Println(len(target.Rows(account.AccountConcern)))
	// Output:
	// <nil>
	// storage: the position of the target has changed
	// 1
}
