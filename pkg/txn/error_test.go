package txn_test

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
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
	if txn.CodeOf(nil) != 0 || txn.AsError(nil) != nil || txnstate.ErrorFromProto(nil) != nil {
		t.Error("a nil error must stay nil")
	}
	// A handler may return a nil *Error by mistake, intending success.
	var none *txn.Error
	if err := txn.AsError(none); txn.CodeOf(none) != errcode.Internal || err == nil ||
		!strings.Contains(err.Error(), "return a literal nil") {
		t.Errorf("a nil *Error is %v", err)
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
