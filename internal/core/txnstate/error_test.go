package txnstate_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Clients see the message up to the cause. The cause itself is only logged.
func TestRedactRemovesCause(t *testing.T) {
	secret := errors.New("failed to connect to `user=app`: 10.0.0.1:5432")
	for name, c := range map[string]struct {
		err  error
		want string // "" if nothing is redacted
	}{
		"a sentence and its cause": {txn.Errorf(errcode.Unavailable, "the database is unavailable; try again later: %w",
			secret), "the database is unavailable; try again later"},
		"the cause in the middle": {txn.Errorf(errcode.Internal, "instances cannot be read (%w); migrate", secret),
			"instances cannot be read"},
		"two causes":     {txn.Errorf(errcode.Unavailable, "the log: %w, %w", secret, secret), "the log"},
		"only the cause": {txn.Errorf(errcode.Unavailable, "%w", secret), "a part of the platform is unavailable; try again later"},
		"an overload":    {txn.Errorf(errcode.ResourceExhausted, "%w", secret), "a part of the platform is overloaded; try again later"},
		"nested Error": {txn.Errorf(errcode.Unavailable, "%w", fmt.Errorf("x: %w",
			txn.Errorf(errcode.Unavailable, "no broker is reachable: %w", secret))), "no broker is reachable"},
		"wrapped":       {fmt.Errorf("handler: %w", txn.Errorf(errcode.DataLoss, "a gap: %w", secret)), "a gap"},
		"plain error":   {secret, "internal error"},
		"client error":  {txn.Errorf(errcode.InvalidArgument, "key: %w", errors.New("is empty")), ""},
		"no cause":      {txn.Errorf(errcode.Unavailable, "the edge is shutting down"), ""},
		"from a record": {txnstate.ErrorFromProto(txnstate.ErrorToProto(txn.Errorf(errcode.Unavailable, "away"))), ""},
	} {
		redacted, id := txnstate.Redact(c.err)
		if c.want == "" {
			if id != "" || redacted != txn.AsError(c.err) {
				t.Errorf("%s: %v", name, redacted)
			}
			continue
		}
		if id == "" || redacted.Details[errdetail.ErrorID] != id || redacted.Message != c.want ||
			redacted.Code != txn.CodeOf(c.err) || errors.Is(redacted, secret) {
			t.Errorf("%s: %v, want %q", name, redacted, c.want)
		}
		if again, other := txnstate.Redact(redacted); other != "" || again != redacted {
			t.Errorf("%s: redacted twice: %v", name, again)
		}
	}
	if redacted, id := txnstate.Redact(nil); redacted != nil || id != "" {
		t.Errorf("nil became %v", redacted)
	}
}
