package live

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/protocol/access"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// The limits of one list.
const (
	maxRows  = 1000
	maxBytes = 4 << 20
)

// list is the state of one subscription.
type list struct {
	filter    string
	selection pgtype.Selection
	rule      *access.Rule
	caller    txn.Caller
	// needs is the level at which the caller must see a member. It is Full if the filter compares a private field,
	// whose value the membership would otherwise reveal.
	needs access.Level
	// terms is the result of indexTerms.
	terms []pgtype.Equality
	// wake is signaled when the list has been loaded, has updates, or has ended.
	wake chan struct{}

	// The tracker's mutex guards the remaining fields.

	// members holds the size of each row, by key, and bytes is their sum.
	members map[string]int
	bytes   int
	// pending holds the unsent update of each key. It may be nil.
	pending map[string]update
	// updates counts the updates so far.
	updates uint64
	// err is set when the list ends.
	err error
}

// update is a change that a client has yet to receive.
type update struct {
	key string
	// row is nil if the key has left the list.
	row *row
	// known is true if the client has an earlier row of the key.
	known bool
	// number orders the updates of a list.
	number uint64
}

func newList(filter string, s pgtype.Selection, rule *access.Rule, caller txn.Caller) *list {
	l := &list{filter: filter, selection: s, rule: rule, caller: caller, needs: access.Shared, wake: make(chan struct{}, 1), members: map[string]int{}}
	if slices.ContainsFunc(s.Equalities, func(e pgtype.Equality) bool { return slices.Contains(rule.Private, e.Field) }) {
		l.needs = access.Full
	}
	l.terms = l.indexTerms()
	return l
}

// indexTerms returns equalities of which every member satisfies at least one. The zero Equality stands for all
// instances.
func (l *list) indexTerms() (terms []pgtype.Equality) {
	switch {
	case l.caller.EndUser && l.rule.OwnersOnly():
		for _, fd := range l.rule.Owner {
			terms = append(terms, pgtype.Equality{Operand: pgtype.Operand{Field: fd}, Value: l.caller.Name})
		}
		return terms
	case len(l.selection.Equalities) > 0:
		return l.selection.Equalities[:1]
	case l.caller.EndUser && l.rule.Tenant != nil:
		return []pgtype.Equality{{Operand: pgtype.Operand{Field: l.rule.Tenant}, Value: l.caller.Tenant}}
	}
	return []pgtype.Equality{{}}
}

// includes reports whether a row belongs in the list.
func (l *list) includes(r *row) bool {
	return r.message != nil && l.selection.Matches(r.message.ProtoReflect()) && l.rule.Level(l.caller, r.message) >= l.needs
}

// put sets the row of a key, or removes the key if r is nil, and queues the update.
func (l *list) put(key string, r *row) {
	size, member := l.members[key]
	u, queued := l.pending[key]
	if !queued {
		l.updates++
		u = update{key: key, known: member, number: l.updates}
	}
	if l.bytes -= size; r == nil {
		delete(l.members, key)
	} else {
		l.members[key], l.bytes = r.size, l.bytes+r.size
	}
	if u.row = r; r == nil && !u.known {
		delete(l.pending, key)
		return
	}
	if l.pending == nil {
		l.pending = map[string]update{}
	}
	l.pending[key] = u
	signal(l.wake)
}

func (l *list) tooLarge() bool { return len(l.members) > maxRows || l.bytes > maxBytes }

func errTooLarge() error {
	st := status.Newf(codes.ResourceExhausted, "the list exceeds the limit of %d rows or %d MiB for a live list; use a narrower filter, or List", maxRows, maxBytes>>20)
	if detailed, err := st.WithDetails(&errdetails.ErrorInfo{Reason: errreason.ListTooLarge, Domain: errreason.Domain}); err == nil {
		st = detailed
	}
	return st.Err()
}

// inOrder returns updates in the order in which their keys first changed.
func inOrder(updates map[string]update) []update {
	return slices.SortedFunc(maps.Values(updates), func(a, b update) int { return cmp.Compare(a.number, b.number) })
}
