package health

import (
	"fmt"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// New returns a problem of this kind.
func (k Kind) New(cause, remedy string) *rkcyv1.Problem {
	// A cause can quote a key or an error, and invalid UTF-8 would keep the whole list from being encoded.
	cause = strings.ToValidUTF8(cause, "\uFFFD")
	return &rkcyv1.Problem{Reason: k.Name, Severity: k.Severity, Cause: cause, Remedy: remedy}
}

// Is reports whether p is of this kind.
func (k Kind) Is(p *rkcyv1.Problem) bool { return p.GetReason() == k.Name }

// FromError returns the problem for an error whose message has the form "CAUSE; REMEDY".
func (k Kind) FromError(err error) *rkcyv1.Problem {
	cause, remedy, _ := strings.Cut(txn.AsError(err).Message, "; ")
	return k.New(cause, remedy)
}

// DependsOnObserver reports whether p is a failure to reach a server, which one process can have while others do not.
func DependsOnObserver(p *rkcyv1.Problem) bool {
	return p.GetConcern() == "" &&
		(BrokersUnreachable.Is(p) || CheckFailed.Is(p) || DatabaseUnavailable.Is(p) || DatabaseNotAdvancing.Is(p))
}

// Sort puts the most severe problems first, and otherwise keeps their order.
func Sort(list []*rkcyv1.Problem) {
	order := []string{Critical, Error, Warning, Info}
	slices.SortStableFunc(list, func(a, b *rkcyv1.Problem) int {
		return slices.Index(order, a.GetSeverity()) - slices.Index(order, b.GetSeverity())
	})
}

// Text describes a problem.
func Text(p *rkcyv1.Problem) string {
	return fmt.Sprintf("%s: %s; remedy: %s [%s]", p.GetSeverity(), p.GetCause(), p.GetRemedy(), p.GetReason())
}

// Texts describes each problem.
func Texts(list []*rkcyv1.Problem) (texts []string) {
	for _, p := range list {
		texts = append(texts, Text(p))
	}
	return texts
}

// Failures describes the problems that make status fail.
func Failures(list []*rkcyv1.Problem) []string {
	return Texts(slices.DeleteFunc(slices.Clone(list), func(p *rkcyv1.Problem) bool {
		return p.GetSeverity() == Warning || p.GetSeverity() == Info
	}))
}
