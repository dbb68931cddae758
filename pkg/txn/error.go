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

// Error is the one error type of the platform: a code that a program can act
// upon, a message that says what to do, and details.
type Error struct {
	Code    errcode.Code
	Message string
	Details map[string]string
	cause   error
}

// Errorf makes an Error. %w keeps the cause for errors.Is and errors.As.
func Errorf(code errcode.Code, format string, args ...any) *Error {
	err := fmt.Errorf(format, args...)
	cause := errors.Unwrap(err)
	if several, ok := err.(interface{ Unwrap() []error }); ok { //nolint:errorlint // what fmt made of more than one %w
		cause = errors.Join(several.Unwrap()...)
	}
	return &Error{Code: code, Message: err.Error(), cause: cause}
}

// Withhold returns what a caller is told of an error. Where something that the platform
// depends on has failed, that is the code, the sentence before the cause, and an id: the
// text of the cause may name servers, users and tables. Whoever calls it logs err under
// the id; an empty one means that nothing is withheld.
func Withhold(err error) (told *Error, id string) {
	e := AsError(err)
	if e == nil || e.cause == nil || e.Details[errdetail.ErrorID] != "" {
		return e, ""
	}
	switch e.Code {
	case errcode.Unavailable, errcode.Internal, errcode.DataLoss, errcode.ResourceExhausted, errcode.PermissionDenied:
	default:
		return e, "" // the caller can mend it, and is told how
	}
	id = NewID().String()
	told = e.With(errdetail.ErrorID, id)
	told.cause = nil
	told.Message = sentence(e)
	return told, id
}

// sentence returns what an error says before the text of its cause.
func sentence(e *Error) string {
	end := len(e.Message)
	for _, cause := range causes(e.cause) {
		if at := strings.Index(e.Message, cause.Error()); at >= 0 {
			end = min(end, at)
		}
	}
	if said := strings.TrimRight(e.Message[:end], " :;,(\""); said != "" {
		return said
	}
	if inner, ok := errors.AsType[*Error](e.cause); ok && inner != nil {
		return sentence(inner)
	}
	switch e.Code {
	case errcode.Unavailable:
		return "a part of the platform is away; try again later"
	case errcode.PermissionDenied:
		return `the platform lacks a right of its own; "platform acls" tells what each role needs`
	default:
		return "internal error"
	}
}

func causes(err error) []error {
	if err == nil {
		return nil
	}
	if several, ok := err.(interface{ Unwrap() []error }); ok { //nolint:errorlint // of this error alone
		return several.Unwrap()
	}
	return []error{err}
}

// With returns a copy of the error that carries one more detail.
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

// AsError returns the first Error in err's chain; any other error becomes one
// with errcode.Internal. nil stays nil.
func AsError(err error) *Error {
	if err == nil {
		return nil
	}
	e, ok := errors.AsType[*Error](err)
	switch {
	case ok && e != nil:
		return e
	case ok:
		// A *Error that is nil became an error that is not, by its type.
		return &Error{Code: errcode.Internal, Message: "a nil *txn.Error was returned as an error; return nil where there is none"}
	}
	return &Error{Code: errcode.Internal, Message: err.Error(), cause: err}
}

// Bounds of an error in a record, in bytes and details: a handler that puts a
// whole document into its message must not make a record that no broker takes.
const (
	maxErrorMessage = 8 << 10
	maxErrorDetail  = 1 << 10
	maxErrorDetails = 64
)

// ToProto returns the error as it travels in records: valid UTF-8, and cut
// where it is too long.
func (e *Error) ToProto() *rkcyv1.Error {
	p := &rkcyv1.Error{Code: e.Code, Message: cut(e.Message, maxErrorMessage)}
	for _, k := range slices.Sorted(maps.Keys(e.Details)) {
		if p.Details == nil {
			p.Details = map[string]string{}
		}
		if len(p.Details) == maxErrorDetails {
			break
		}
		p.Details[cut(k, maxErrorDetail)] = cut(e.Details[k], maxErrorDetail)
	}
	return p
}

// cut returns s as valid UTF-8 of at most n bytes and an ellipsis.
func cut(s string, n int) string {
	if len(s) > n {
		for n > 0 && !utf8.RuneStart(s[n]) {
			n--
		}
		s = s[:n] + "…"
	}
	return strings.ToValidUTF8(s, "\uFFFD")
}
