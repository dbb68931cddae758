package protocol

import (
	"fmt"
	"math"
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

// DefaultTimeout is the default timeout of a transaction and of the request that waits for it.
const DefaultTimeout = 30 * time.Second

// ErrorFromProto is the inverse of txn.Error.ToProto. It returns nil if p is nil.
func ErrorFromProto(p *rkcyv1.Error) *txn.Error {
	if p == nil {
		return nil
	}
	return &txn.Error{Code: p.GetCode(), Message: p.GetMessage(), Details: p.GetDetails()}
}

// IDFromBytes parses the binary form of a transaction id.
func IDFromBytes(b []byte) (txn.ID, error) {
	if len(b) != len(txn.ID{}) {
		return txn.ID{}, txn.Errorf(errcode.InvalidArgument, "a transaction id must have 16 bytes, not %d", len(b))
	}
	return txn.ID(b), nil
}

// MayRunAgain reports whether err means that a transaction had no effect and failed for a transient
// reason. Its idempotency record is then removed, so that a retry runs the transaction again.
func MayRunAgain(err *rkcyv1.Error) bool {
	switch err.GetCode() {
	case errcode.Unavailable, errcode.ResourceExhausted, errcode.Aborted, errcode.Cancelled, errcode.DeadlineExceeded:
		return !errdetail.KeptEffects(err.GetDetails())
	default:
		return false
	}
}

// CoordinatorKey returns the routing key whose hash selects the coordinator partition of an
// idempotency key.
func CoordinatorKey(key string) string { return "idempotency:" + key }

// CheckVisit returns an error if v is malformed. In a valid plan, every step runs exactly once,
// each visit covers one instance, and no step precedes a step whose result it uses. Processors
// check every record, because a log outlives the programs that wrote it.
func CheckVisit(v *rkcyv1.Visit) error {
	t := v.GetTxn()
	if _, err := IDFromBytes(t.GetId()); err != nil {
		return err
	}
	if n := len(t.GetSteps()); n == 0 || n > txnplan.MaxSteps {
		return fmt.Errorf("transaction has %d steps; 1 to %d are allowed", n, txnplan.MaxSteps)
	}
	if n := len(t.GetVisits()); n > len(t.GetSteps()) || PlanIndex(v) < 0 || PlanIndex(v) >= n {
		return fmt.Errorf("visit %d does not exist in a plan of %d visits", v.GetVisit(), n)
	}
	if Undoing(v) && (!txnplan.IsSaga(t) || len(v.GetResults()) != len(t.GetSteps())) {
		return fmt.Errorf(
			"an undo visit requires a saga with results: the transaction must be a saga, and the visit must carry one result per step")
	}
	if v.GetCheckIdempotency() && (t.GetIdempotency().GetKey() == "" || v.GetVisit() != 0) {
		return fmt.Errorf("an idempotency check requires a key and must be the first visit")
	}
	if v.GetAttempt() == 0 {
		return fmt.Errorf("the visit's attempt is 0; attempts are numbered from 1")
	}
	if n := len(v.GetResults()); n != len(t.GetSteps()) && (n != 0 || v.GetVisit() > 0) {
		return fmt.Errorf("the visit carries %d results for %d steps; it must carry one per step", n, len(t.GetSteps()))
	}
	if t.GetReplyTo().GetPartition() < 0 {
		return fmt.Errorf("reply partition %d is negative", t.GetReplyTo().GetPartition())
	}
	for _, p := range v.GetParticipants() {
		if p.GetTopic() == "" || p.GetPartition() < 0 {
			return fmt.Errorf("invalid participant %q[%d]: the topic must be set and the partition must not be negative",
				p.GetTopic(), p.GetPartition())
		}
	}
	if t.GetMode() != rkcyv1.Mode_MODE_ISOLATED && !txnplan.IsSaga(t) {
		return fmt.Errorf("unknown transaction mode %v", t.GetMode())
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
				return fmt.Errorf("visit %d covers more than one instance", i)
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
		return fmt.Errorf("step %d is not assigned to any visit", i)
	}
	return nil
}

// Instance returns the Concern and key of the instance that v visits.
func Instance(v *rkcyv1.Visit) (concern, key string) {
	s := v.GetTxn().GetSteps()[v.GetTxn().GetVisits()[PlanIndex(v)].GetSteps()[0]]
	return s.GetConcern(), s.GetKey()
}

// CheckPrecondition returns an error if the precondition of s does not hold. version is the current
// version of the instance, or 0 if it does not exist.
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
	return txn.Errorf(errcode.FailedPrecondition, "%s %q %s, but the precondition requires %s; nothing was done", s.GetConcern(), s.GetKey(), is, wanted).
		With(errdetail.Precondition, wanted).With(errdetail.Version, strconv.FormatUint(version, 10))
}

// CommandRepair is the built-in command with which an operator replaces the state of an instance. Its
// payload is a RepairPayload. No rpc can have this name.
const CommandRepair = "rkcy.repair"

// DescribePrecondition returns a human-readable description of p.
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
		all = append(all, "a version other than "+list(p.GetOtherThan()))
	}
	if p.GetExists() {
		all = append(all, "that it exists")
	}
	if p.GetAbsent() {
		all = append(all, "that it does not exist")
	}
	return strings.Join(all, " and ")
}

// WireVersion is the version of the transaction protocol that this program implements. Increment it
// when an older processor would behave incorrectly by ignoring a new feature, and set
// Transaction.wire in transactions that use the feature. A field that is safe to ignore needs no
// new version.
const WireVersion = 1

// CheckWire returns errcode.Unimplemented if t needs a protocol version later than WireVersion.
func CheckWire(t *rkcyv1.Transaction) *txn.Error {
	if t.GetWire() <= WireVersion {
		return nil
	}
	return txn.Errorf(errcode.Unimplemented,
		"the transaction needs version %d of the protocol, but this processor supports version %d; upgrade processors before edges, or roll back the edges",
		t.GetWire(), WireVersion)
}

// DeadlineMs returns the time after which a visit must not run, in Unix ms. A compensation has no deadline.
func DeadlineMs(v *rkcyv1.Visit) int64 {
	if Undoing(v) {
		return math.MaxInt64
	}
	return v.GetTxn().GetDeadlineMs()
}

// IsAccepted reports whether a visit belongs to accepted work: a transaction that was submitted without
// waiting, redriven, or delayed. No client would retry it, so processors do.
func IsAccepted(v *rkcyv1.Visit) bool {
	return v.GetTxn().GetAccepted() || v.GetTxn().GetNotBeforeMs() != 0
}
