package errcode

import (
	"strings"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Code classifies the error of a transaction.
type Code = rkcyv1.Code

// Error codes. The edge maps each to the corresponding gRPC code.
const (
	// InvalidArgument means that the request is malformed and will never succeed.
	InvalidArgument = rkcyv1.Code_CODE_INVALID_ARGUMENT
	// NotFound means that the instance does not exist.
	NotFound = rkcyv1.Code_CODE_NOT_FOUND
	// AlreadyExists means that the key or a unique value is already in use.
	AlreadyExists = rkcyv1.Code_CODE_ALREADY_EXISTS
	// FailedPrecondition means that the request violates a business rule, precondition, foreign key
	// or check.
	FailedPrecondition = rkcyv1.Code_CODE_FAILED_PRECONDITION
	// ResourceExhausted means that a limit on concurrency or memory was reached.
	ResourceExhausted = rkcyv1.Code_CODE_RESOURCE_EXHAUSTED
	// Unavailable means that a broker or database cannot be reached. A retry may succeed.
	Unavailable = rkcyv1.Code_CODE_UNAVAILABLE
	// Unimplemented means that the Concern or command does not exist.
	Unimplemented = rkcyv1.Code_CODE_UNIMPLEMENTED
	// DeadlineExceeded means that the deadline passed. If a processor detected this, the
	// transaction was aborted, and errdetail.Outcome is OutcomeNone. If the caller stopped waiting first, it is
	// OutcomeUnknown, and the transaction may still commit.
	DeadlineExceeded = rkcyv1.Code_CODE_DEADLINE_EXCEEDED
	// Internal means that a handler panicked or a record could not be decoded.
	Internal = rkcyv1.Code_CODE_INTERNAL
	// DataLoss means that records are missing from a log.
	DataLoss = rkcyv1.Code_CODE_DATA_LOSS
	// Aborted means that the transaction lost a conflict and can be retried.
	Aborted = rkcyv1.Code_CODE_ABORTED
	// Cancelled means that the transaction was cancelled.
	Cancelled = rkcyv1.Code_CODE_CANCELLED
	// PermissionDenied means that the caller is not authorized for the operation.
	PermissionDenied = rkcyv1.Code_CODE_PERMISSION_DENIED
	// Unauthenticated means that the caller could not be identified.
	Unauthenticated = rkcyv1.Code_CODE_UNAUTHENTICATED
)

// Name returns the name of c as shown to clients, such as "NOT_FOUND".
func Name(c Code) string { return strings.TrimPrefix(c.String(), "CODE_") }
