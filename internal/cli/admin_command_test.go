package cli

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

func TestTransactionCommandsFailByState(t *testing.T) {
	const late, stuck = errcode.DeadlineExceeded, errcode.FailedPrecondition
	commands := [...]string{"txn show ID wait", "txn cancel ID", "txn retry ID"}
	all := adminCommands()
	for state, want := range map[adminv1.TransactionStatus_State][len(commands)]errcode.Code{
		adminv1.TransactionStatus_STATE_COMMITTED: {0, 0, 0},
		adminv1.TransactionStatus_STATE_ABORTED:   {0, 0, 0},
		adminv1.TransactionStatus_STATE_STUCK:     {0, stuck, stuck},
		adminv1.TransactionStatus_STATE_UNKNOWN:   {errcode.NotFound, errcode.NotFound, errcode.NotFound},
		adminv1.TransactionStatus_STATE_RUNNING:   {late, late, 0},
		adminv1.TransactionStatus_STATE_DELAYED:   {late, late, 0},
		adminv1.TransactionStatus_STATE_SLEEPING:  {late, late, 0},
		adminv1.TransactionStatus_STATE_AWAITING:  {late, late, 0},
	} {
		for i, use := range commands {
			op := all[slices.IndexFunc(all, func(o adminCommand) bool { return strings.TrimSpace(o.use+" "+o.mode) == use })]
			if err := op.failure(&adminv1.TransactionStatus{Id: exampleID, State: state}); txn.CodeOf(err) != want[i] {
				t.Errorf("%s in %v: got %v, want %v", use, state, err, want[i])
			}
		}
	}
}

func TestPrintActivityMarksRepeat(t *testing.T) {
	var out strings.Builder
	printActivity(&out, &adminv1.Activity{State: "committed", Request: "Trade", OriginalTxnId: exampleID})
	if want := "Trade (repeat of " + exampleID + ")\n"; !strings.HasSuffix(out.String(), want) {
		t.Errorf("got %q, want the suffix %q", out.String(), want)
	}
}

func TestWatchFlagOutlastsOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		var out, warnings strings.Builder
		cmd := &cobra.Command{}
		cmd.SetContext(ctx)
		cmd.SetOut(&out)
		cmd.SetErr(&warnings)
		calls := 0
		call := func(_ context.Context, _ protoreflect.MethodDescriptor, _ proto.Message, _ func(), each func(proto.Message) error) error {
			calls++
			if calls == 30 {
				interrupt()
			}
			if calls > 1 && calls < 27 {
				return errors.New("the edge is down")
			}
			return each(&adminv1.TransactionStatus{})
		}
		o := adminCommand{method: "TransactionService.WaitTransaction"}
		err := o.run(ctx, cmd, call, o.descriptor(), &adminv1.WaitTransactionRequest{}, true, true)
		if err != nil || strings.Count(out.String(), `"state"`) != 2 || strings.Count(warnings.String(), "the edge is down") != 1 {
			t.Errorf("got %v, %q and %q; want a result before and after the outage, and one warning", err, &out, &warnings)
		}
	})
}
