package txn

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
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
	if several, ok := err.(interface{ Unwrap() []error }); ok {
		cause = errors.Join(several.Unwrap()...)
	}
	return &Error{Code: code, Message: err.Error(), cause: cause}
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
