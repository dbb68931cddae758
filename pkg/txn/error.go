package txn

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Error is the platform's error type.
type Error struct {
	// Code classifies the error for programs.
	Code errcode.Code
	// Message describes the error for people.
	Message string
	// Details holds structured information. Package errdetail lists the keys that the platform
	// sets.
	Details map[string]string
	cause   error
}

// Errorf returns an Error with a formatted message. As in fmt.Errorf, %w wraps a cause for
// errors.Is and errors.As.
func Errorf(code errcode.Code, format string, args ...any) *Error {
	err := fmt.Errorf(format, args...)
	cause := errors.Unwrap(err)
	if several, ok := err.(interface{ Unwrap() []error }); ok { //nolint:errorlint // fmt.Errorf returns this type for several %w
		cause = errors.Join(several.Unwrap()...)
	}
	return &Error{Code: code, Message: err.Error(), cause: cause}
}

// Redact returns a version of err that is safe to send to a client.
//
// If a dependency of the platform has failed, the text of the cause may name servers, users and
// tables. Redact then keeps the code, the details and the part of the message before the cause, and
// adds a new id as errdetail.ErrorID. The caller should log err with that id. If id is empty,
// nothing was removed.
func Redact(err error) (redacted *Error, id string) {
	e := AsError(err)
	if e == nil || e.cause == nil || e.Details[errdetail.ErrorID] != "" {
		return e, ""
	}
	switch e.Code {
	case errcode.Unavailable, errcode.Internal, errcode.DataLoss, errcode.ResourceExhausted, errcode.PermissionDenied:
	default:
		return e, "" // the client needs the full message to correct its request
	}
	id = NewID().String()
	redacted = e.With(errdetail.ErrorID, id)
	redacted.cause = nil
	redacted.Message = messageBeforeCause(e)
	return redacted, id
}

// messageBeforeCause returns the part of e's message that precedes the text of its cause, or a generic
// message if that part is empty.
func messageBeforeCause(e *Error) string {
	end := len(e.Message)
	for _, cause := range causes(e.cause) {
		if at := strings.Index(e.Message, cause.Error()); at >= 0 {
			end = min(end, at)
		}
	}
	if prefix := strings.TrimRight(e.Message[:end], " :;,(\""); prefix != "" {
		return prefix
	}
	if inner, ok := errors.AsType[*Error](e.cause); ok && inner != nil {
		return messageBeforeCause(inner)
	}
	switch e.Code {
	case errcode.Unavailable:
		return "a part of the platform is unavailable; try again later"
	case errcode.PermissionDenied:
		return `the platform lacks a permission; run "platform acls" to list the permissions that each role needs`
	default:
		return "internal error"
	}
}

func causes(err error) []error {
	if err == nil {
		return nil
	}
	if several, ok := err.(interface{ Unwrap() []error }); ok { //nolint:errorlint // only the direct causes are wanted
		return several.Unwrap()
	}
	return []error{err}
}

// With returns a copy of e with the detail key set to value.
func (e *Error) With(key, value string) *Error {
	c := *e
	c.Details = maps.Clone(e.Details)
	if c.Details == nil {
		c.Details = map[string]string{}
	}
	c.Details[key] = value
	return &c
}

// Error returns "code: message (key=value ...)".
func (e *Error) Error() string {
	var b strings.Builder
	b.WriteString(errcode.Name(e.Code))
	b.WriteString(": ")
	b.WriteString(e.Message)
	if len(e.Details) > 0 {
		b.WriteString(" (")
		for i, k := range slices.Sorted(maps.Keys(e.Details)) {
			if i > 0 {
				b.WriteByte(' ')
			}
			b.WriteString(k + "=" + e.Details[k])
		}
		b.WriteByte(')')
	}
	return b.String()
}

// Unwrap returns the cause given to Errorf, if any.
func (e *Error) Unwrap() error { return e.cause }

// CodeOf returns the code of the first Error in err's chain, errcode.Internal for
// any other error and 0 for nil.
func CodeOf(err error) errcode.Code {
	if err == nil {
		return 0
	}
	if e, ok := errors.AsType[*Error](err); ok && e != nil {
		return e.Code
	}
	return errcode.Internal
}

// AsError returns the first Error in err's chain. If there is none, it wraps err in an Error with
// errcode.Internal. It returns nil if err is nil.
func AsError(err error) *Error {
	if err == nil {
		return nil
	}
	e, ok := errors.AsType[*Error](err)
	switch {
	case ok && e != nil:
		return e
	case ok:
		// err is a non-nil interface that holds a nil *Error.
		return &Error{Code: errcode.Internal, Message: "a nil *txn.Error was returned as an error; return a literal nil on success"}
	}
	return &Error{Code: errcode.Internal, Message: err.Error(), cause: err}
}

// Size limits of an error in a record. Without them, a handler that puts a whole document into its
// error message could produce a record that the brokers reject.
const (
	maxErrorMessage = 8 << 10
	maxErrorDetail  = 1 << 10
	maxErrorDetails = 64
)

// ToProto converts e to the form stored in records. It replaces invalid UTF-8, truncates the
// message to 8 KiB and each detail to 1 KiB, and keeps at most 64 details.
func (e *Error) ToProto() *rkcyv1.Error {
	p := &rkcyv1.Error{Code: e.Code, Message: truncate(e.Message, maxErrorMessage)}
	for _, k := range slices.Sorted(maps.Keys(e.Details)) {
		if p.Details == nil {
			p.Details = map[string]string{}
		}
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
	return strings.ToValidUTF8(s, "\uFFFD")
}
