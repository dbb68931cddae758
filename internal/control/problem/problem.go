// Package problem decides how severe each kind of problem is. Status, the alerts and the portal all take that from
// here. docs/runbooks/README.md lists the kinds, and docs/design/health.md says who finds them.
package problem

import (
	"fmt"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The severities.
const (
	// Critical means that work has stopped, or that data is at risk. It pages, and status fails.
	Critical = "critical"
	// Error needs an operator, but can wait for working hours. It opens a ticket, and status fails.
	Error = "error"
	// Warning is something that the platform copes with. It opens a ticket.
	Warning = "warning"
	// Info raises no alert.
	Info = "info"
)

// The reasons that code acts on. The others are named only where they are found.
const (
	// BrokersUnreachable and DatabaseUnreachable mean that the reporting process has lost the brokers, or the primary
	// database. Others may still reach them.
	BrokersUnreachable  = "brokers_unreachable"
	DatabaseUnreachable = "database_unreachable"
	// NoProgress means that an offset has stopped advancing, for a cause that is unknown.
	NoProgress = "no_progress"
	// RowsRejected means that a database does not accept some rows.
	RowsRejected = "rows_rejected"
)

// Severity returns the severity of a reason. One that nobody has rated is critical, so that it cannot go unnoticed.
func Severity(reason string) string {
	switch reason {
	case "compensation_failing", "contention", "delete_denied", "index_failed", "instances_differ", "obligation",
		"job_failed", "schedule_failed", "schedule_late", "scheduled_call_blocked", "scheduled_calls_late":
		return Error
	case "check_incomplete", "commits_lost", "dead_letters", "edge_shedding", "function_mismatches", "job_stopped", "paused",
		"processor_shedding", "replicas_behind", "source_compacted", "task_failing", "trigger_retrying", "write_guard_missing",
		"job_behind", "timers_near_limit", DatabaseUnreachable:
		return Warning
	case "advice", "callers_limited", "durability", "extra_partitions", "handler_dormant", "index_pending", "pooler", "unpublished":
		return Info
	}
	return Critical
}

// New returns a problem.
func New(reason, cause, remedy string) *rkcyv1.Problem {
	p := &rkcyv1.Problem{Reason: reason, Cause: cause, Remedy: remedy}
	Normalize(p)
	return p
}

// Normalize sets the severity of p, and makes its cause valid UTF-8.
func Normalize(p *rkcyv1.Problem) {
	p.Severity = Severity(p.GetReason())
	// A cause can quote a key or an error, and invalid UTF-8 would keep the whole list from being encoded.
	p.Cause = strings.ToValidUTF8(p.GetCause(), "\uFFFD")
}

// FromError returns the problem for an error whose message has the form "CAUSE; REMEDY".
func FromError(reason string, err error) *rkcyv1.Problem {
	cause, remedy, _ := strings.Cut(txn.AsError(err).Message, "; ")
	return New(reason, cause, remedy)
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
