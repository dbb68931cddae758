package txn

import (
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Precondition is a requirement on the version or existence of an instance. The instance's owner
// checks it as part of the transaction.
type Precondition = rkcyv1.Precondition

// About makes the instance on which a step runs the subject of the transaction. The subject is the
// instance whose version clients receive, and to which Require applies. If a transaction visits
// only one instance, that instance is its subject by default.
func About[R proto.Message](b *Builder, step *Handle[R]) {
	if step.builder != b {
		b.errorf("txn.About: the step belongs to another builder")
		return
	}
	s := b.steps[step.index]
	b.about = &instanceName{s.Concern, s.Key}
}

// instanceName identifies an instance.
type instanceName struct{ concern, key string }

// Require sets a precondition on the transaction's subject (see About). If p does not hold when the
// transaction reaches that instance, the transaction aborts with errcode.FailedPrecondition and the
// details errdetail.Precondition and errdetail.Version. If p holds, the lock of an isolated
// transaction keeps others from changing the instance until the transaction ends.
func (b *Builder) Require(p *Precondition) { b.precondition = p }

// Unchanged requires that the instance on which a step runs still has the given version, which
// typically comes from an earlier read. Otherwise the transaction aborts as described for Require.
// Unchanged can be called for several instances.
func Unchanged[R proto.Message](b *Builder, step *Handle[R], version uint64) {
	if step.builder != b {
		b.errorf("txn.Unchanged: the step belongs to another builder")
		return
	}
	if b.versions == nil {
		b.versions = map[instanceName]uint64{}
	}
	s := b.steps[step.index]
	b.versions[instanceName{s.Concern, s.Key}] = version
}

// Subject returns the indexes of the first and last step on the transaction's subject. ok is false
// if the transaction visits several instances and About was not called.
func (b *Builder) Subject() (first, last int, ok bool) {
	about := b.about
	if about == nil {
		for _, s := range b.steps {
			at := instanceName{s.Concern, s.Key}
			if about != nil && *about != at {
				return 0, 0, false
			}
			about = &at
		}
	}
	first = -1
	for i, s := range b.steps {
		if about != nil && *about == (instanceName{s.Concern, s.Key}) {
			if last = i; first < 0 {
				first = i
			}
		}
	}
	return max(first, 0), last, first >= 0
}

// ReadOnly reports whether all steps are reads.
func (b *Builder) ReadOnly() bool {
	return !slices.ContainsFunc(b.steps, func(s Step) bool { return s.Access != rkcyv1.Access_ACCESS_READ })
}

// SubjectVersion returns the version of the transaction's subject after the transaction. It returns
// 0 if that instance does not exist, if b has no subject, or if r is the result of another builder.
func (r *Result) SubjectVersion(b *Builder) uint64 {
	_, last, ok := b.Subject()
	if !ok || r.builder != b || last >= len(r.Steps) {
		return 0
	}
	return r.Steps[last].GetVersion()
}

// require attaches the builder's preconditions to the steps of t.
func (b *Builder) require(t *rkcyv1.Transaction) error {
	left := maps.Clone(b.versions)
	for _, s := range t.GetSteps() {
		at := instanceName{s.GetConcern(), s.GetKey()}
		if version, ok := left[at]; ok {
			s.Precondition = &Precondition{Versions: []uint64{version}}
			delete(left, at)
		}
	}
	p := b.precondition
	if p == nil {
		return nil
	}
	first, _, ok := b.Subject()
	switch n := len(p.GetVersions()) + len(p.GetOtherThan()); {
	case !ok:
		return fmt.Errorf("the transaction has a precondition but visits several instances; use txn.About to select one")
	case n > txnplan.MaxPreconditionVersions:
		return fmt.Errorf("the precondition lists %d versions; at most %d are allowed", n, txnplan.MaxPreconditionVersions)
	case t.GetSteps()[first].GetPrecondition() != nil:
		return fmt.Errorf("%s %q already has a precondition from txn.Unchanged and cannot have another", t.GetSteps()[first].GetConcern(), t.GetSteps()[first].GetKey())
	}
	t.Steps[first].Precondition = p
	return nil
}
