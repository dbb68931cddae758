package txn_test

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestErrorText(t *testing.T) {
	err := txn.Errorf(errcode.NotFound, "player %q does not exist", "p1").With(errdetail.Key, "p1").With(errdetail.Concern, "player")
	if got, want := err.Error(), `NOT_FOUND: player "p1" does not exist (concern=player key=p1)`; got != want {
		t.Errorf("%s, want %s", got, want)
	}
	if got := txn.Errorf(errcode.Aborted, "no").Error(); got != "ABORTED: no" {
		t.Error(got)
	}
}

func TestErrorWithCopies(t *testing.T) {
	one := txn.Errorf(errcode.NotFound, "no").With("a", "1")
	two := one.With("a", "2")
	if one.Details["a"] != "1" || two.Details["a"] != "2" {
		t.Errorf("%v %v", one, two)
	}
}

func TestErrorChain(t *testing.T) {
	inner := txn.Errorf(errcode.Unavailable, "reading: %w", io.ErrUnexpectedEOF).With("a", "b")
	outer := fmt.Errorf("load: %w", inner)
	if !errors.Is(outer, io.ErrUnexpectedEOF) {
		t.Error("the cause is lost")
	}
	if txn.CodeOf(outer) != errcode.Unavailable || txn.AsError(outer) != inner {
		t.Error("the Error in the chain is not found")
	}
	if txn.CodeOf(io.EOF) != errcode.Internal || txn.AsError(io.EOF).Code != errcode.Internal || !errors.Is(txn.AsError(io.EOF), io.EOF) {
		t.Error("a plain error must be wrapped as INTERNAL")
	}
	if txn.CodeOf(nil) != 0 || txn.AsError(nil) != nil || protocol.ErrorFromProto(nil) != nil {
		t.Error("a nil error must stay nil")
	}
	// A handler may return a nil *Error by mistake, intending success.
	var none *txn.Error
	if err := txn.AsError(none); txn.CodeOf(none) != errcode.Internal || err == nil || !strings.Contains(err.Error(), "return a literal nil") {
		t.Errorf("a nil *Error is %v", err)
	}
}

// Clients see the message up to the cause. The cause itself is only logged.
func TestRedactRemovesCause(t *testing.T) {
	secret := errors.New("failed to connect to `user=app`: 10.0.0.1:5432")
	for name, c := range map[string]struct {
		err  error
		want string // "" if nothing is redacted
	}{
		"a sentence and its cause": {txn.Errorf(errcode.Unavailable, "the database is unavailable; try again later: %w", secret), "the database is unavailable; try again later"},
		"the cause in the middle":  {txn.Errorf(errcode.Internal, "instances cannot be read (%w); migrate", secret), "instances cannot be read"},
		"two causes":               {txn.Errorf(errcode.Unavailable, "the log: %w, %w", secret, secret), "the log"},
		"only the cause":           {txn.Errorf(errcode.Unavailable, "%w", secret), "a part of the platform is unavailable; try again later"},
		"nested Error":             {txn.Errorf(errcode.Unavailable, "%w", fmt.Errorf("x: %w", txn.Errorf(errcode.Unavailable, "no broker is reachable: %w", secret))), "no broker is reachable"},
		"wrapped":                  {fmt.Errorf("handler: %w", txn.Errorf(errcode.DataLoss, "a gap: %w", secret)), "a gap"},
		"plain error":              {secret, "internal error"},
		"client error":             {txn.Errorf(errcode.InvalidArgument, "key: %w", errors.New("is empty")), ""},
		"no cause":                 {txn.Errorf(errcode.Unavailable, "the edge is shutting down"), ""},
		"from a record":            {protocol.ErrorFromProto(txn.Errorf(errcode.Unavailable, "away").ToProto()), ""},
	} {
		redacted, id := txn.Redact(c.err)
		if c.want == "" {
			if id != "" || redacted != txn.AsError(c.err) {
				t.Errorf("%s: %v", name, redacted)
			}
			continue
		}
		if id == "" || redacted.Details[errdetail.ErrorID] != id || redacted.Message != c.want || redacted.Code != txn.CodeOf(c.err) || errors.Is(redacted, secret) {
			t.Errorf("%s: %v, want %q", name, redacted, c.want)
		}
		if again, other := txn.Redact(redacted); other != "" || again != redacted {
			t.Errorf("%s: redacted twice: %v", name, again)
		}
	}
	if redacted, id := txn.Redact(nil); redacted != nil || id != "" {
		t.Errorf("nil became %v", redacted)
	}
}

func TestCodeNamesAreUnique(t *testing.T) {
	seen := map[string]bool{}
	for c := range rkcyv1.Code_name {
		name := errcode.Name(errcode.Code(c))
		if seen[name] || strings.HasPrefix(name, "CODE_") {
			t.Errorf("code %d is called %s", c, name)
		}
		seen[name] = true
	}
}
