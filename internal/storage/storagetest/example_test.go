package storagetest_test

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/storage/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The in-memory target rejects a batch that it has already applied.
func ExampleMemory() {
	target := storagetest.NewMemory(account.AccountMapping())
	value, err := proto.Marshal(&account.Account{Id: "alice", Balance: 7})
	if err != nil {
		fmt.Println(err)
		return
	}
	batch := storage.Batch{
		Partition: storage.Partition{Concern: account.AccountConcern, Generation: 1}, Next: 1,
		Changes: []*rkcyv1.Change{{Key: "alice", After: &rkcyv1.Instance{Value: value, Version: 1}}},
	}
	fmt.Println(target.Apply(context.Background(), []storage.Batch{batch}))
	fmt.Println(target.Apply(context.Background(), []storage.Batch{batch}))
	fmt.Println(len(target.Rows(account.AccountConcern)))
	// Output:
	// <nil>
	// storage: another writer has advanced the applied offset
	// 1
}
