package edgecmd

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
)

// Exit codes of a program that runs these commands.
const (
	// ExitOther is for all other failures, such as an internal server error.
	ExitOther = 1
	// ExitUsage means that the command line is invalid. Nothing was sent.
	ExitUsage = 2
	// ExitRefused means that the server rejected the request.
	ExitRefused = 3
	// ExitUnavailable means that the server is unreachable, overloaded or did not respond in time.
	// A retry may succeed, but needs the same idempotency key if the error says that the outcome is unknown.
	ExitUnavailable = 4
)

// ExitError is an error with an exit code for the program.
type ExitError = platform.ExitError

func usagef(format string, args ...any) error {
	return &ExitError{Code: ExitUsage, Err: fmt.Errorf(format, args...)}
}

// exitCode maps a gRPC status to an exit code.
func exitCode(s *status.Status) int {
	if outcome.IsApplicationError(s) { // a script must not take it for an outage
		return ExitRefused
	}
	switch s.Code() {
	case codes.Unavailable, codes.DeadlineExceeded:
		return ExitUnavailable
	case codes.ResourceExhausted:
		if _, retry := outcome.RetryDelay(s); retry {
			return ExitUnavailable
		}
		return ExitRefused
	case codes.InvalidArgument, codes.NotFound, codes.AlreadyExists, codes.FailedPrecondition, codes.Aborted, codes.OutOfRange,
		codes.PermissionDenied, codes.Unauthenticated, codes.Unimplemented:
		return ExitRefused
	default:
		return ExitOther
	}
}

// statusError formats a gRPC status for the user.
type statusError struct {
	status *status.Status
	asJSON bool
	hint   string
}

// GRPCStatus returns the server's status, for status.FromError.
func (e *statusError) GRPCStatus() *status.Status { return e.status }

func (e *statusError) Error() string {
	if e.asJSON {
		if text, err := protojson.Marshal(e.status.Proto()); err == nil {
			return string(compact(text))
		}
	}
	var b strings.Builder
	name := codeName(e.status.Code())
	message := e.status.Message()
	if message != terminal.Escape(message) { // unlike a value, a sentence may begin with a quotation mark
		message = printable(message)
	}
	_, _ = terminal.Fprintf(&b, "%s: %s", name, message)
	info := outcome.Info(e.status)
	if r := info.GetReason(); r != "" && r != name {
		_, _ = terminal.Fprintf(&b, "\n  reason: %s", printable(r))
	}
	for _, k := range slices.Sorted(maps.Keys(info.GetMetadata())) {
		_, _ = terminal.Fprintf(&b, "\n  %s: %s", printable(k), printable(info.GetMetadata()[k]))
	}
	if e.hint != "" {
		b.WriteString("\n" + e.hint)
	}
	return b.String()
}

// planOf extracts the execution plan from the response to an explain request, which the edge
// returns as an error.
func planOf(err error) (string, bool) {
	e, ok := errors.AsType[*statusError](err)
	if !ok || outcome.Info(e.status).GetReason() != "EXPLAINED" {
		return "", false
	}
	return terminal.Lines(e.status.Message()), true
}

// codeName returns the name of a code as it appears in the documentation and in JSON errors, e.g.
// NOT_FOUND.
func codeName(c codes.Code) string {
	if c == codes.Canceled {
		return "CANCELLED"
	}
	var b strings.Builder
	for i, r := range c.String() {
		if i > 0 && r >= 'A' && r <= 'Z' {
			b.WriteByte('_')
		}
		b.WriteRune(r)
	}
	return strings.ToUpper(b.String())
}
