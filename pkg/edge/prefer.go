package edge

import (
	"context"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/rocketcycle/rocketcycle/internal/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Names of metadata, and of headers of envelopes; on HTTP, headers of the same
// names (RFC 7240).
const (
	// PreferKey is given by a client. respond-async: it is answered when the
	// transaction is in the log, with its id instead of its result, on HTTP with
	// 202. wait=N: it waits for N seconds at most; together with respond-async it is
	// told the result if there is one by then.
	PreferKey = "prefer"
	// preferenceAppliedKey tells which preferences were gone by.
	preferenceAppliedKey = "preference-applied"
	// LocationKey tells where the end of a transaction can be asked for that was
	// not waited for.
	LocationKey = "location"
)

// transactionPath is where the end of a transaction can be asked for, at any
// edge, followed by its id.
const transactionPath = "/v1/txns/"

// parsePrefer reads the preferences that are known here. Others are passed over,
// as they must be.
func (o *requestOptions) parsePrefer(values []string) error {
	for _, one := range strings.Split(strings.Join(values, ","), ",") {
		one, _, _ = strings.Cut(one, ";")
		name, value, _ := strings.Cut(one, "=")
		switch strings.ToLower(strings.TrimSpace(name)) {
		case respondAsync:
			o.async = true
		case "wait":
			if o.hasWait {
				continue // the first counts
			}
			value = strings.Trim(strings.TrimSpace(value), `"`)
			n, err := strconv.ParseUint(value, 10, 31)
			if err != nil || n == 0 && !o.async {
				return txn.Errorf(errcode.InvalidArgument, "%s: wait=%s is not valid; it is a whole number of seconds, more than 0", PreferKey, value)
			}
			o.hasWait, o.wait = true, min(time.Duration(n)*time.Second, longestTimeout)
		}
	}
	return nil
}

// asyncRunner runs transactions for callers that do not wait for their end.
type asyncRunner interface {
	// RunFor is Run, but returns without a result after wait.
	RunFor(ctx context.Context, b *txn.Builder, wait time.Duration) (*txn.Result, txn.ID, error)
}

// Synchronous returns a context in which Prefer: respond-async does not count.
// It is for handlers that run several transactions which change something: with
// that preference a handler ends with the first of them.
func Synchronous(ctx context.Context) context.Context {
	return context.WithValue(ctx, synchronousInContext{}, true)
}

type synchronousInContext struct{}

// isAsync reports whether the client of a transaction does not wait for its end.
func (o *requestOptions) isAsync(ctx context.Context, b *txn.Builder) bool {
	sync, _ := ctx.Value(synchronousInContext{}).(bool)
	return o != nil && o.async && !sync && !b.ReadOnly() && !txnctx.Explaining(ctx)
}

// runAsync runs a transaction as far as its client waits. Once one was accepted only,
// the handler gets an error from this and every further one.
func (o *requestOptions) runAsync(ctx context.Context, r asyncRunner, b *txn.Builder) (*txn.Result, error) {
	o.mu.Lock()
	left := o.accepted
	o.mu.Unlock()
	if left != (txn.ID{}) {
		return nil, errAccepted(left)
	}
	result, id, err := r.RunFor(ctx, b, o.wait)
	if result != nil || err != nil {
		return result, err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.accepted = id
	return nil, errAccepted(id)
}

func errAccepted(id txn.ID) error {
	return txn.Errorf(errcode.Aborted, "transaction %v was accepted, and its end is not waited for", id).With(errdetail.TxnID, id.String())
}

// tellApplied tells the client which of its preferences counted, and reports whether
// its transaction is not waited for.
func (o *requestOptions) tellApplied(ctx context.Context) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	var names []string
	left := o.accepted != (txn.ID{})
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
		entryOf(ctx).setTransaction(o.accepted.String())
		setHeader(ctx, TxnIDKey, o.accepted.String())
		setHeader(ctx, LocationKey, transactionPath+o.accepted.String())
	}
	return left
}

// pendingIn returns what is answered instead of the result, if the metadata of
// an answer say that a transaction is not waited for; else nil. On gRPC the answer itself
// is an empty message of its kind.
func pendingIn(md metadata.MD) *edgev1.Pending {
	applied, location, id := md.Get(preferenceAppliedKey), md.Get(LocationKey), md.Get(TxnIDKey)
	if len(applied) == 0 || len(location) == 0 || len(id) == 0 || !strings.HasPrefix(applied[0], respondAsync) {
		return nil
	}
	return &edgev1.Pending{TxnId: id[len(id)-1], Location: location[0]} // those before it have ended
}

const respondAsync = "respond-async"
