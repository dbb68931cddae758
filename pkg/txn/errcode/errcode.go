package errcode

import (
	"strings"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Code says why a transaction was refused or failed.
type Code = rkcyv1.Code

// The codes, with their use. the edge maps each to a gRPC code.
const (
	// InvalidArgument: the request is malformed and will never succeed.
	InvalidArgument = rkcyv1.Code_CODE_INVALID_ARGUMENT
	// NotFound: the instance does not exist.
	NotFound = rkcyv1.Code_CODE_NOT_FOUND
	// AlreadyExists: an instance of that key, or a unique value, exists.
	AlreadyExists = rkcyv1.Code_CODE_ALREADY_EXISTS
	// FailedPrecondition: a business rule, foreign key or check refuses.
	FailedPrecondition = rkcyv1.Code_CODE_FAILED_PRECONDITION
	// ResourceExhausted: a limit in flight, of memory or of size is reached.
	ResourceExhausted = rkcyv1.Code_CODE_RESOURCE_EXHAUSTED
	// Unavailable: a broker or database is away; retrying may succeed.
	Unavailable = rkcyv1.Code_CODE_UNAVAILABLE
	// Unimplemented: no such Concern or command.
	Unimplemented = rkcyv1.Code_CODE_UNIMPLEMENTED
	// DeadlineExceeded: the deadline passed. From a processor the
	// transaction is aborted; from the client the outcome is unknown, and the
	// details say so.
	DeadlineExceeded = rkcyv1.Code_CODE_DEADLINE_EXCEEDED
	// Internal: a handler panicked or a record could not be decoded.
	Internal = rkcyv1.Code_CODE_INTERNAL
	// DataLoss: the log has a gap.
	DataLoss = rkcyv1.Code_CODE_DATA_LOSS
	// Aborted: the transaction lost a conflict and may be tried again.
	Aborted = rkcyv1.Code_CODE_ABORTED
	// Cancelled: someone cancelled the transaction.
	Cancelled = rkcyv1.Code_CODE_CANCELLED
	// PermissionDenied: the caller may not do this.
	PermissionDenied = rkcyv1.Code_CODE_PERMISSION_DENIED
	// Unauthenticated: the caller is not known.
	Unauthenticated = rkcyv1.Code_CODE_UNAUTHENTICATED
)

// Name returns a code as clients see it, e.g. "NOT_FOUND".
func Name(c Code) string { return strings.TrimPrefix(c.String(), "CODE_") }
