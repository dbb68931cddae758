package txnstate

import (
	"cmp"
	"math"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A stored call is a scheduled call that is only in the database. See docs/design/sagas.md#stored-calls.

// CallOrder is the place of a scheduled call among those of its Concern. No two calls have the same.
type CallOrder struct {
	DueMs int64
	// Position is rkcyv1.Scheduled.Position.
	Position uint64
}

// OrderOf returns the order of a scheduled call that has not started.
func OrderOf(call *rkcyv1.Transaction) CallOrder {
	return CallOrder{call.GetNotBeforeMs(), call.GetScheduled().GetPosition()}
}

// LastCallOrder returns an order that follows all calls.
func LastCallOrder() CallOrder { return CallOrder{DueMs: math.MaxInt64} }

// Compare returns -1, 0 or 1 if o precedes, equals or follows other.
func (o CallOrder) Compare(other CallOrder) int {
	return cmp.Or(cmp.Compare(o.DueMs, other.DueMs), cmp.Compare(o.Position, other.Position))
}

// Before reports whether o precedes other.
func (o CallOrder) Before(other CallOrder) bool { return o.Compare(other) < 0 }

// Next returns the first order after o.
func (o CallOrder) Next() CallOrder { return CallOrder{o.DueMs, o.Position + 1} }

// CallQuery selects scheduled calls in a database. The result is sorted by order.
type CallQuery struct {
	// Concern is the Concern of the instances that name the calls.
	Concern string
	// From is the first order to return.
	From CallOrder
	// Key, unless it is empty, selects the calls of one instance.
	Key string
	// ID, unless it is zero, selects a single call instead. Concern may then be empty.
	ID txn.ID
	// The result ends after Limit calls, or with the call that reaches MaxBytes by CallBytes.
	Limit    int
	MaxBytes int64
	// KeysOnly leaves out StoredCall.Txn, and makes the query ignore MaxBytes.
	KeysOnly bool
}

// StoredCall is a scheduled call in a database.
type StoredCall struct {
	Order CallOrder
	// Key is the key of the instance that has given the call its name.
	Key, Name string
	// Txn is the serialized rkcyv1.Transaction.
	Txn []byte
}

// NamedCall is a scheduled call of a known instance, wherever it is kept.
type NamedCall struct {
	Name  string
	Order CallOrder
	// Txn is set only if the call has Scheduled.ends_with_instance. It must not be modified.
	Txn *rkcyv1.Transaction
	// Quota is the result of QuotaOf, which identifies the end user who has scheduled the call.
	Quota string
	// MayHaveEnded is set if the call is known only from a database that is behind.
	MayHaveEnded bool
}

// CallTotals summarizes the scheduled calls of one Concern in a database.
type CallTotals struct {
	Calls int64
	// OverQuota is the set of quotas, as identified by QuotaOf, whose calls exceed UserCallBytes.
	OverQuota map[string]bool
}

// UserCallBytes limits the scheduled calls of one end user in one Concern, by CallBytes. Calls run in the order of their
// times, so a user could otherwise delay everybody else's with a million calls for the same moment.
const UserCallBytes = 4 << 20

// CallBytes estimates the memory that a scheduled call takes in a processor; see TestTimersCountTheirMemory.
func CallBytes(call *rkcyv1.Transaction) int64 {
	const overhead = 900
	s := call.GetScheduled()
	// The position is left out, because it is set only after the quota has been checked.
	unplaced := codec.Size(call) - codec.Size(s)
	return int64(overhead + unplaced + len(s.GetConcern()) + 2*(len(s.GetKey())+len(s.GetName())))
}

// HolderOf returns the visit in the holder of a scheduled call.
func HolderOf(call *rkcyv1.Transaction) *rkcyv1.Visit {
	return &rkcyv1.Visit{Txn: call, Attempt: 1, Visit: HolderVisit}
}

// SubmitterOf returns Submitter for the caller of t, which is empty unless that is an end user. Anonymous users are told
// apart by their addresses, so that one of them cannot use up the quotas of all.
func SubmitterOf(t *rkcyv1.Transaction) string {
	c := CallerOf(t)
	if c.ID == txnctx.AnonymousID {
		c.ID = t.GetCaller()
	}
	return string(Submitter(c))
}

// ShareOf identifies the share of the memory for waiting sagas toward which t counts. The sagas that the system runs for a
// user have their own, so that her other sagas cannot postpone them.
func ShareOf(t *rkcyv1.Transaction) string {
	user := SubmitterOf(t)
	if user != "" && t.GetSystem() {
		return user + "system"
	}
	return user
}

// QuotaOf identifies the quota of UserCallBytes toward which the scheduled call t counts. It is empty if there is none.
// The retries of an end user's deliveries have their own. A dead destination, which somebody else may have chosen,
// would otherwise make every transaction of that user fail that schedules a call.
func QuotaOf(t *rkcyv1.Transaction) string { return quotaOf(t, SubmitterOf(t)) }

func quotaOf(t *rkcyv1.Transaction, user string) string {
	if user != "" && DeliveryOf(t).GetRetry() != nil {
		return user + "retries"
	}
	return user
}

// Quotas computes QuotaOf. It remembers the last user's hash, which a transaction needs twice for each call that it
// schedules. The zero value is ready.
type Quotas struct {
	caller  txn.Caller
	address string
	user    string
}

// Of returns QuotaOf(t).
func (q *Quotas) Of(t *rkcyv1.Transaction) string {
	if c := CallerOf(t); c != q.caller || t.GetCaller() != q.address {
		q.caller, q.address, q.user = c, t.GetCaller(), SubmitterOf(t)
	}
	return quotaOf(t, q.user)
}
