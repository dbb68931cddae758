package rpcstatus

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

func TestCancelledRequestIsNotLoggedAsError(t *testing.T) {
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	check := func(ctx context.Context, cause error, want string) {
		t.Helper()
		var log strings.Builder
		f := Mapper{Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))}
		f.ClientStatus(ctx, "/Wait", txn.Errorf(errcode.Unavailable, "kafka: %w", cause))
		if !strings.Contains(log.String(), "level="+want) {
			t.Errorf("context error %v, cause %v: logged %q, want level %s", ctx.Err(), cause, log.String(), want)
		}
	}
	check(cancelled, context.Canceled, "DEBUG")
	check(cancelled, errors.New("no broker"), "ERROR")
	check(t.Context(), context.Canceled, "ERROR")
}

// Schedules and sources would get the same error until the key expires, and hold up the records behind it.
func TestFinalOutcomeIsNotRepeatable(t *testing.T) {
	for _, code := range []errcode.Code{errcode.Unavailable, errcode.DeadlineExceeded, errcode.Cancelled, errcode.Aborted} {
		err := txn.Errorf(code, "failed")
		if !Repeatable(Of(err)) {
			t.Errorf("%v is not repeatable", err)
		}
		for _, final := range []*txn.Error{
			err.With(errdetail.Saga, errdetail.SagaCompensated), err.With(errdetail.Saga, errdetail.SagaStuck),
			err.With(errdetail.Kept, "1"),
		} {
			if Repeatable(Of(final)) {
				t.Errorf("%v is repeatable", final)
			}
		}
	}
}
