package protocol

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// DefaultTimeout is how long a transaction may take, and a request waits, where nobody says so.
const DefaultTimeout = 30 * time.Second

// ErrorFromProto returns the error that a record carried; nil for nil.
func ErrorFromProto(p *rkcyv1.Error) *txn.Error {
	if p == nil {
		return nil
	}
	return &txn.Error{Code: p.GetCode(), Message: p.GetMessage(), Details: p.GetDetails()}
}

// IDFromBytes reads an id as it travels in records.
func IDFromBytes(b []byte) (txn.ID, error) {
	if len(b) != len(txn.ID{}) {
		return txn.ID{}, txn.Errorf(errcode.InvalidArgument, "a transaction id has 16 bytes, not %d", len(b))
	}
	return txn.ID(b), nil
}

// MayRunAgain reports whether a transaction ended without effect, for a reason that may be gone
// when the request is retried. Such an outcome removes the idempotency record.
func MayRunAgain(err *rkcyv1.Error) bool {
	switch err.GetCode() {
	case errcode.Unavailable, errcode.ResourceExhausted, errcode.Aborted, errcode.Cancelled, errcode.DeadlineExceeded:
		return !errdetail.KeptEffects(err.GetDetails())
	default:
		return false
	}
}

// CoordinatorKey returns what is hashed to find the home of an idempotency key.
func CoordinatorKey(key string) string { return "idempotency:" + key }

// CheckVisit returns an error unless v can be worked on: a transaction that is
// well formed, with a plan that runs every step once, each visit on one
// instance, no step before one whose result it uses. Processors call it on
// every record, since a log outlives the programs that wrote to it.
func CheckVisit(v *rkcyv1.Visit) error {
	t := v.GetTxn()
	if _, err := IDFromBytes(t.GetId()); err != nil {
		return err
	}
	if n := len(t.GetSteps()); n == 0 || n > txnplan.MaxSteps {
		return fmt.Errorf("transaction has %d steps; 1 to %d are allowed", n, txnplan.MaxSteps)
	}
	if n := len(t.GetVisits()); n > len(t.GetSteps()) || PlanIndex(v) < 0 || PlanIndex(v) >= n {
		return fmt.Errorf("visit %d of %d does not exist", v.GetVisit(), n)
	}
	if Undoing(v) && (!txnplan.IsSaga(t) || len(v.GetResults()) != len(t.GetSteps())) {
		return fmt.Errorf("only a saga that has results is undone")
	}
	if v.GetCheckIdempotency() && (t.GetIdempotency().GetKey() == "" || v.GetVisit() != 0) {
		return fmt.Errorf("a claim without an idempotency key")
	}
	if v.GetAttempt() == 0 {
		return fmt.Errorf("attempt is 0")
	}
	if n := len(v.GetResults()); n != len(t.GetSteps()) && (n != 0 || v.GetVisit() > 0) {
		return fmt.Errorf("%d results for %d steps", n, len(t.GetSteps()))
	}
	if t.GetReplyTo().GetPartition() < 0 {
		return fmt.Errorf("the answer goes to partition %d", t.GetReplyTo().GetPartition())
	}
	for _, p := range v.GetParticipants() {
		if p.GetTopic() == "" || p.GetPartition() < 0 {
			return fmt.Errorf("participant %q[%d] cannot exist", p.GetTopic(), p.GetPartition())
		}
	}
	if t.GetMode() != rkcyv1.Mode_MODE_ISOLATED && !txnplan.IsSaga(t) {
		return fmt.Errorf("mode %v is not known here", t.GetMode())
	}
	ran := make([]bool, len(t.GetSteps()))
	for i, p := range t.GetVisits() {
		if len(p.GetSteps()) == 0 {
			return fmt.Errorf("visit %d has no step", i)
		}
		for _, s := range p.GetSteps() {
			if int(s) >= len(ran) || ran[s] {
				return fmt.Errorf("visit %d runs step %d, which does not exist or runs twice", i, s)
			}
			step, first := t.GetSteps()[s], t.GetSteps()[p.GetSteps()[0]]
			if step.GetConcern() != first.GetConcern() || step.GetKey() != first.GetKey() {
				return fmt.Errorf("visit %d is on more than one instance", i)
			}
			if err := txnplan.CheckKey(step.GetKey()); err != nil {
				return fmt.Errorf("step %d: %w", s, err)
			}
			for _, from := range txnplan.SourcesOf(step) {
				if int(from) >= len(ran) || !ran[from] {
					return fmt.Errorf("step %d uses the result of step %d, which does not run before it", s, from)
				}
			}
			ran[s] = true
		}
	}
	if i := slices.Index(ran, false); i >= 0 {
		return fmt.Errorf("step %d is in no visit", i)
	}
	return nil
}

// Instance returns the Concern and key that a visit works on.
func Instance(v *rkcyv1.Visit) (concern, key string) {
	s := v.GetTxn().GetSteps()[v.GetTxn().GetVisits()[PlanIndex(v)].GetSteps()[0]]
	return s.GetConcern(), s.GetKey()
}

// CheckPrecondition returns nil if the precondition of a step holds for an
// instance of a version, 0 if it does not exist.
func CheckPrecondition(s *rkcyv1.Step, version uint64) *txn.Error {
	p := s.GetPrecondition()
	switch {
	case p == nil,
		(len(p.GetVersions()) == 0 || version > 0 && slices.Contains(p.GetVersions(), version)) &&
			(version == 0 || !slices.Contains(p.GetOtherThan(), version)) &&
			(!p.GetExists() || version > 0) && (!p.GetAbsent() || version == 0):
		return nil
	}
	is := fmt.Sprintf("has version %d", version)
	if version == 0 {
		is = "does not exist"
	}
	wanted := DescribePrecondition(p)
	return txn.Errorf(errcode.FailedPrecondition, "%s %q %s, but %s is required; nothing was done", s.GetConcern(), s.GetKey(), is, wanted).
		With(errdetail.Precondition, wanted).With(errdetail.Version, strconv.FormatUint(version, 10))
}

// DescribePrecondition returns what is required, for people.
func DescribePrecondition(p *txn.Precondition) string {
	list := func(versions []uint64) string {
		words := make([]string, len(versions))
		for i, v := range versions {
			words[i] = strconv.FormatUint(v, 10)
		}
		return strings.Join(words, " or ")
	}
	var all []string
	if len(p.GetVersions()) > 0 {
		all = append(all, "version "+list(p.GetVersions()))
	}
	if len(p.GetOtherThan()) > 0 {
		all = append(all, "another version than "+list(p.GetOtherThan()))
	}
	if p.GetExists() {
		all = append(all, "that it exists")
	}
	if p.GetAbsent() {
		all = append(all, "that it does not exist")
	}
	return strings.Join(all, " and ")
}

// WireVersion is the version of the transaction protocol that this program speaks.
// Raise it when processors that ignore something new would do something wrong, and let
// transactions that use it name the version (Transaction.wire). A field that older
// processors can ignore needs no new version.
const WireVersion = 1

// CheckWire refuses a transaction that needs a later version, with errcode.Unimplemented.
func CheckWire(t *rkcyv1.Transaction) *txn.Error {
	if t.GetWire() <= WireVersion {
		return nil
	}
	return txn.Errorf(errcode.Unimplemented,
		"the transaction needs version %d of the protocol, this processor speaks %d; upgrade processors before edges, or go back to the earlier edges",
		t.GetWire(), WireVersion)
}
