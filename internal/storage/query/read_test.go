package query

import (
	"context"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// incompleteTarget is a database that has rejected rows.
type incompleteTarget struct{ Target }

func (incompleteTarget) Read(context.Context, bool, func(postgres.Tx) error) error {
	return txn.Errorf(errcode.FailedPrecondition, "%w of 1 instances", pgtable.ErrRejectedRows)
}

func TestRejectedRowsAreWithheldFromEndUsers(t *testing.T) {
	db := &Database{Target: incompleteTarget{}, Published: func() (*rkcyv1.PlatformConfig, <-chan struct{}) { return nil, nil }}
	err := txn.AsError(db.Read(t.Context(), storage.Snapshot, nil))
	if !access.WithholdsMessage(err.Code, err.Details) || err.Message != "the database has rejected the rows of 1 instances" {
		t.Errorf("got %v; want the whole message, with a code that withholds it from end users", err)
	}
}
