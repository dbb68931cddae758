package txnstate

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ErrorFromProto is the inverse of ErrorToProto. It returns nil if p is nil.
func ErrorFromProto(p *rkcyv1.Error) *txn.Error {
	if p == nil {
		return nil
	}
	if cause := p.GetDetails()[detailStaffCause]; cause != "" {
		e := ErrConcealed(p.GetCode(), p.GetMessage(), cause)
		e.Details = maps.Clone(p.GetDetails())
		delete(e.Details, detailStaffCause)
		return e
	}
	return &txn.Error{Code: p.GetCode(), Message: p.GetMessage(), Details: p.GetDetails()}
}

// MayHaveEffects reports whether a transaction that has failed with err may have committed any step, even one that it has
// undone since.
func MayHaveEffects(err *rkcyv1.Error) bool {
	details := err.GetDetails()
	return details[errdetail.Saga] != "" || errdetail.KeptEffects(details) || details[errdetail.Outcome] == errdetail.OutcomeUnknown
}

// isTransient reports whether the platform uses a code for failures that a retry may get past.
func isTransient(code errcode.Code) bool {
	switch code {
	case errcode.Unavailable, errcode.ResourceExhausted, errcode.Aborted, errcode.Cancelled, errcode.DeadlineExceeded:
		return true
	default:
		return false
	}
}

// ApplicationError returns an error that a function or a command's handler has created, in a form that nobody retries.
// Such code is deterministic and does no I/O, so its error is a decision, even if the code is one that the platform
// uses for overload or an outage. Errors with other codes are final as they are.
func ApplicationError(err error) *txn.Error {
	e := txn.AsError(err)
	if isTransient(e.Code) || e.Code == errcode.Unauthenticated { // after the latter, clients retry with a new token
		return e.With(errdetail.NoRetry, "true")
	}
	return e
}

// ErrOverloaded returns the error for a transaction that a limit of the platform refuses. The arguments describe that
// limit to staff.
func ErrOverloaded(format string, args ...any) *txn.Error {
	return txn.Errorf(errcode.ResourceExhausted, "the service is overloaded; try again later%s", staffnote.New(format, args...))
}

// Size limits of an error in a record. Without them, a handler that puts a whole document into its
// error message could produce a record that the brokers reject.
const (
	maxErrorMessage = 8 << 10
	maxErrorDetail  = 1 << 10
	maxErrorDetails = 64
)

// ErrorToProto converts e to the form stored in records. It replaces invalid UTF-8, truncates the
// message to 8 KiB and each detail to 1 KiB, and keeps at most 64 details.
func ErrorToProto(e *txn.Error) *rkcyv1.Error {
	if cause := staffCauseOf(e); cause != "" {
		e = e.With(detailStaffCause, cause)
	}
	p := &rkcyv1.Error{Code: e.Code, Message: truncate(e.Message, maxErrorMessage)}
	if len(e.Details) == 0 {
		return p
	}
	keys := make([]string, 0, 8)
	for k := range e.Details {
		keys = append(keys, k)
	}
	slices.Sort(keys) // so that every run keeps the same details
	p.Details = map[string]string{}
	for _, k := range keys {
		if len(p.Details) == maxErrorDetails {
			break
		}
		p.Details[truncate(k, maxErrorDetail)] = truncate(e.Details[k], maxErrorDetail)
	}
	return p
}

// truncate truncates s to n bytes plus an ellipsis if it is longer, and replaces invalid UTF-8.
func truncate(s string, n int) string {
	if len(s) > n {
		for n > 0 && !utf8.RuneStart(s[n]) {
			n--
		}
		s = s[:n] + "…"
	}
	if utf8.ValidString(s) { // this takes a tenth as long as the replacement, even if that finds nothing
		return s
	}
	return strings.ToValidUTF8(s, "\uFFFD")
}

// Redact returns a version of err that is safe to send to a client.
//
// If a dependency of the platform has failed, the text of the cause may name servers, users and
// tables. Redact then keeps the code, the details and the part of the message before the cause, and
// adds a new id as errdetail.ErrorID. The caller should log err with that id. If id is empty,
// nothing was removed.
func Redact(err error) (redacted *txn.Error, id string) {
	e := txn.AsError(err)
	if e == nil || e.Unwrap() == nil || e.Details[errdetail.ErrorID] != "" {
		return e, ""
	}
	switch e.Code {
	case errcode.Unavailable, errcode.Internal, errcode.DataLoss, errcode.ResourceExhausted, errcode.PermissionDenied:
	default:
		return e, "" // the client needs the full message to correct its request
	}
	id = txn.NewID().String()
	return &txn.Error{Code: e.Code, Message: messageBeforeCause(e), Details: e.With(errdetail.ErrorID, id).Details}, id
}

// messageBeforeCause returns the part of e's message that precedes the text of its cause, or a generic
// message if that part is empty.
func messageBeforeCause(e *txn.Error) string {
	end := len(e.Message)
	for _, cause := range causes(e.Unwrap()) {
		if at := strings.Index(e.Message, cause.Error()); at >= 0 {
			end = min(end, at)
		}
	}
	if prefix := strings.TrimRight(e.Message[:end], " :;,(\""); prefix != "" {
		return prefix
	}
	if inner, ok := errors.AsType[*txn.Error](e.Unwrap()); ok && inner != nil {
		return messageBeforeCause(inner)
	}
	switch e.Code {
	case errcode.Unavailable:
		return "a part of the platform is unavailable; try again later"
	case errcode.ResourceExhausted:
		return "a part of the platform is overloaded; try again later"
	case errcode.PermissionDenied:
		return "the platform lacks a permission" + staffnote.New(`run "platform acls" to list the permissions that each role needs`)
	default:
		return "internal error"
	}
}

func causes(err error) []error {
	if err == nil {
		return nil
	}
	if several, ok := err.(interface{ Unwrap() []error }); ok { // only the direct causes are wanted
		return several.Unwrap()
	}
	return []error{err}
}
