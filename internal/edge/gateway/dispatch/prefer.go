package dispatch

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Preferences (RFC 7240) use these names as gRPC metadata keys, envelope headers and HTTP headers.
// Package edge documents the exported ones.
const (
	PreferKey = "prefer"
	// preferenceAppliedKey is a response header that lists the preferences that were honored.
	preferenceAppliedKey = "preference-applied"
	LocationKey          = "location"
)

// transactionPath, followed by a transaction ID, is the path at which any edge serves that
// transaction's result.
const transactionPath = "/v1/txns/"

// parsePrefer parses a Prefer header. It ignores unknown preferences, as RFC 7240 requires.
func (o *requestOptions) parsePrefer(values []string) error {
	for _, one := range strings.Split(strings.Join(values, ","), ",") {
		one, _, _ = strings.Cut(one, ";")
		name, value, _ := strings.Cut(one, "=")
		switch strings.ToLower(strings.TrimSpace(name)) {
		case respondAsync:
			o.async = true
		case "wait":
			if o.hasWait {
				continue // only the first occurrence applies
			}
			value = strings.Trim(strings.TrimSpace(value), `"`)
			n, err := strconv.ParseUint(value, 10, 31)
			if err != nil || n == 0 && !o.async {
				return txn.Errorf(errcode.InvalidArgument,
					"%s: wait=%s is not valid; it must be a positive whole number of seconds", PreferKey, value)
			}
			o.hasWait, o.wait = true, min(time.Duration(n)*time.Second, MaxTimeout)
		}
	}
	return nil
}

// asyncRunner is a runner that can return before a transaction finishes.
type asyncRunner interface {
	// RunFor is like Run, but returns a nil result if the transaction has not finished after wait.
	RunFor(ctx context.Context, step txn.Step, wait time.Duration) (*txn.Result, txn.ID, error)
}

// isAsync reports whether a step should run asynchronously. The request ends with such a step, so its method must have
// marked it as final.
func (o *requestOptions) isAsync(ctx context.Context, step txn.Step) bool {
	return o.async && step.Final && !step.ReadOnly() && !txnctx.Explaining(ctx)
}

// runAsync submits a transaction and waits for at most o.wait. If the transaction is still running then, it returns
// errAccepted.
func (o *requestOptions) runAsync(ctx context.Context, r asyncRunner, step txn.Step) (*txn.Result, error) {
	result, id, err := r.RunFor(ctx, step, o.wait)
	if result != nil || err != nil {
		return result, err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.asyncID = id
	return nil, errAccepted(id)
}

func errAccepted(id txn.ID) error {
	return txn.Errorf(errcode.Aborted, "transaction %v was accepted and continues asynchronously", id).With(errdetail.TxnID, id.String())
}

// reportApplied sets the Preference-Applied header. If a transaction continues asynchronously, it
// also sets its ID and location, and returns true.
func (o *requestOptions) reportApplied(ctx context.Context) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	var names []string
	left := o.asyncID != (txn.ID{})
	if left {
		names = append(names, respondAsync)
	}
	if o.hasWait {
		names = append(names, "wait="+strconv.FormatInt(int64(o.wait/time.Second), 10))
	}
	if len(names) > 0 {
		setHeader(ctx, preferenceAppliedKey, strings.Join(names, ", "))
	}
	if left {
		setHeader(ctx, TxnIDKey, o.asyncID.String())
		setHeader(ctx, LocationKey, transactionPath+o.asyncID.String())
	}
	return left
}

const respondAsync = "respond-async"
