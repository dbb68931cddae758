package guide

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/emptypb"

	pb "github.com/rocketcycle/rocketcycle/examples/recipes/proto/credits/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// deleteAtOnce is the loop that the guide warns of.
func deleteAtOnce(tx txn.Tx, in *pb.DeleteAccountRequest) (*emptypb.Empty, error) {
	keys, err := pb.Statements(tx).ByAccount(in.GetAccount()).Keys().Get()
	for _, key := range keys {
		pb.Statements(tx).Delete(key)
	}
	pb.Accounts(tx).Delete(in.GetAccount())
	return &emptypb.Empty{}, err
}

// accountWithStatements returns a runner with the account acme, and n statements of the given size.
func accountWithStatements(t *testing.T, n, size int, functions ...txn.Function) *concerntest.Runner {
	app := creditsApplication(nil)
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: app.Concerns, Functions: append(functions, app.Services[0].Functions...)})
	r.Put(&pb.Account{Id: "acme"})
	for i := range n {
		r.Put(&pb.Statement{Id: fmt.Sprintf("%036d", i), Account: "acme", Pdf: make([]byte, size)})
	}
	return r
}

func TestCascadeInBatchesDeletesAnyAccount(t *testing.T) {
	many := 6000
	if testing.Short() {
		many = 250
	}
	for n, size := range map[int]int{many: 1, 5: 900_000} {
		r := accountWithStatements(t, n, size)
		concerntest.Start(t, r, pb.CreditsServiceDeleteAccount(&pb.DeleteAccountRequest{Account: "acme"})).Ok()
		r.Advance(time.Minute)
		if left := len(r.Instances(pb.StatementConcern)) + len(r.Instances(pb.AccountConcern)); left != 0 {
			t.Errorf("of an account with %d statements of %d bytes, %d instances are left", n, size, left)
		}
	}
}

func TestOversizedCascadeIsNotRetried(t *testing.T) {
	f := txn.NewFunction("deleteAtOnce", deleteAtOnce)
	step := txn.Invoke[*emptypb.Empty](f, &pb.DeleteAccountRequest{Account: "acme"})
	// The first exceeds the size of a transaction, and the second the number of keys that one scan returns.
	for n, size := range map[int]int{5: 900_000, 16_385: 0} {
		if testing.Short() && n > 5 {
			continue
		}
		_, err := txn.Do(t.Context(), accountWithStatements(t, n, size, f), step)
		if txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("%d statements of %d bytes: %v", n, size, err)
		}
	}

	later := txn.NewFunction("later", func(tx txn.Tx, in *pb.DeleteAccountRequest) (*emptypb.Empty, error) {
		pb.Accounts(tx).ScheduleCall(in.GetAccount(), "delete", step)
		return &emptypb.Empty{}, nil
	})
	r := accountWithStatements(t, 5, 900_000, f, later)
	concerntest.Start(t, r, txn.Invoke[*emptypb.Empty](later, &pb.DeleteAccountRequest{Account: "acme"})).Ok()
	r.Advance(time.Minute)
	if failed := r.FailedCalls(); len(failed) != 1 || !strings.Contains(failed[0], "split the work into batches") {
		t.Errorf("the scheduled call has failed with %q, want one error with the remedy", failed)
	}
}
