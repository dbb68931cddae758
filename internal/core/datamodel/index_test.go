package datamodel

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The detail is what makes accepted work leave a dead letter.
func TestScanOfTooManyKeysNamesItsLimit(t *testing.T) {
	list := indextree.List{Root: indextree.RootKey("p"), Read: func(string) ([]byte, error) { return nil, nil }}
	root, n := &rkcyv1.IndexPage{}, 0
	err := list.Fill(txnlimit.MaxSteps+1, func() (indextree.Entry, error) {
		n++
		return indextree.Entry{Key: fmt.Appendf(nil, "%05d", n)}, nil
	}, func(p indextree.Page) error {
		if p.Key == list.Root { // the root has the counts, so the scan needs no other page
			root.Entries = p.Content
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	payload, err := proto.Marshal(&rkcyv1.IndexScan{Limit: txnlimit.MaxSteps + 1})
	if err != nil {
		t.Fatal(err)
	}
	stored := &rkcyv1.Instance{Value: codec.AppendTrusted(nil, root), Version: 1}
	call := &modelapi.Call{Step: &rkcyv1.Step{Key: list.Root, Payload: payload}, Instance: &modelapi.Copy{Current: stored}}
	if _, err := new(Concern).scanList(call); err == nil || txn.AsError(err).Details[errdetail.LimitCount] != "16384" {
		t.Errorf("got %v, want an error with the limit", err)
	}
}
