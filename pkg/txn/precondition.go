package txn

import (
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Precondition is what must be so of an instance before a transaction changes
// it. It is looked at where the instance is owned, as part of the transaction.
type Precondition = rkcyv1.Precondition

// About says which instance a transaction is about: that of a step. Clients are
// told its version, and Require is about it. It goes without saying for a
// transaction that has only one instance.
func About[R proto.Message](b *Builder, step *Handle[R]) {
	if step.of != b {
		b.fault("about: the step belongs to another builder")
		return
	}
	s := b.steps[step.index]
	b.about = &instanceName{s.Concern, s.Key}
}

// instanceName names an instance.
type instanceName struct{ concern, key string }

// Require makes the transaction be refused, with errcode.FailedPrecondition and the
// details errdetail.Precondition and errdetail.Version, unless p holds for the instance
// that it is about when it gets there. Nothing may change that until its end.
func (b *Builder) Require(p *Precondition) { b.precondition = p }

// Unchanged makes the transaction be refused, as Require does, unless the instance of a step still has
// a version when the transaction gets there: that in which it was read before. It may be used for
// several instances.
func Unchanged[R proto.Message](b *Builder, step *Handle[R], version uint64) {
	if step.of != b {
		b.fault("unchanged: the step belongs to another builder")
		return
	}
	if b.versions == nil {
		b.versions = map[instanceName]uint64{}
	}
	s := b.steps[step.index]
	b.versions[instanceName{s.Concern, s.Key}] = version
}

// Subject returns the first and the last step on the instance that the
// transaction is about; ok is false if it has several and none was named.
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

// ReadOnly reports whether no step may change anything.
func (b *Builder) ReadOnly() bool {
	return !slices.ContainsFunc(b.steps, func(s Step) bool { return s.Access != rkcyv1.Access_ACCESS_READ })
}

// SubjectVersion returns the version of the instance that the transaction is
// about, as it left it: 0 if there is none, if it is not known which one, or if r is the
// result of another builder.
func (r *Result) SubjectVersion(b *Builder) uint64 {
	_, last, ok := b.Subject()
	if !ok || r.of != b || last >= len(r.Steps) {
		return 0
	}
	return r.Steps[last].GetVersion()
}

// require puts the precondition into the transaction.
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
		return fmt.Errorf("a version is required of the instance that the transaction is about, but it has several; About names one")
	case n > txnplan.MaxPreconditionVersions:
		return fmt.Errorf("%d versions are listed; at most %d are allowed", n, txnplan.MaxPreconditionVersions)
	case t.GetSteps()[first].GetPrecondition() != nil:
		return fmt.Errorf("%s %q has to be unchanged already; it can have no other precondition", t.GetSteps()[first].GetConcern(), t.GetSteps()[first].GetKey())
	}
	t.Steps[first].Precondition = p
	return nil
}
