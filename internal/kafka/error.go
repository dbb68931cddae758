package kafka

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// UnreachableError reports that no broker responded.
type UnreachableError struct {
	Bootstrap string
	Err       error
}

// Error implements error.
func (e *UnreachableError) Error() string {
	return fmt.Sprintf("no broker is reachable at %s: %v", e.Bootstrap, e.Err)
}

// Unwrap returns the cause.
func (e *UnreachableError) Unwrap() error { return e.Err }

// Unavailable gives the error of a request to the brokers the code Unavailable, which invites a retry. It returns err
// unchanged if that is nil, or if a retry would not help: the brokers have refused the credentials or the request.
func Unavailable(err error) error {
	if err == nil || IsDenied(err) || errors.Is(err, ErrRefused) || txn.CodeOf(err) == errcode.Unauthenticated {
		return err
	}
	return txn.Errorf(errcode.Unavailable, "%w", err)
}

// ErrDeleteDenied means that the brokers do not let this client delete records, because of an ACL or
// a policy, or because they lack the DeleteRecords API. A retry does not help.
var ErrDeleteDenied = errors.New("the brokers deny DeleteRecords")

// isForbidden reports whether the brokers reject a kind of request regardless of who sends it.
func isForbidden(err error) bool {
	e, ok := errors.AsType[kafka.Error](err)
	return ok && slices.Contains([]kafka.ErrorCode{
		kafka.ErrPolicyViolation, kafka.ErrUnsupportedVersion, kafka.ErrUnsupportedFeature, kafka.ErrInvalidRequest,
	}, e.Code())
}

// deleteError adds ErrDeleteDenied and a remedy to an error of DeleteRecords that a retry cannot fix.
func deleteError(err error) error {
	switch {
	case IsDenied(err): // it already names the remedy
		return txn.Errorf(errcode.PermissionDenied, "%w: %w", ErrDeleteDenied, err)
	case isForbidden(err):
		return txn.Errorf(errcode.FailedPrecondition,
			"%w: %w; ask the operator of the brokers to allow it, and check that the topic has cleanup.policy=delete",
			ErrDeleteDenied, err)
	}
	return err
}

// isInvalidRecord reports whether a record was rejected for its size or content.
func isInvalidRecord(err error) bool {
	e, ok := errors.AsType[kafka.Error](err)
	return ok && (isTooLarge(e) || e.Code() == kafka.ErrInvalidMsgSize || e.Code() == kafka.ErrInvalidRecord)
}

// sendError converts a produce error to a txn.Error, and marks the outcome as unknown if the record
// may have been written.
func sendError(ctx context.Context, topic string, err error) error {
	unknown := func(e *txn.Error) error { return e.With(errdetail.Outcome, errdetail.OutcomeUnknown) }
	if ctx.Err() != nil {
		return unknown(txn.Errorf(errcode.DeadlineExceeded, "the brokers did not acknowledge in time: %w", ctx.Err()))
	}
	e, ok := errors.AsType[kafka.Error](err)
	if !ok {
		return unknown(txn.Errorf(errcode.Unavailable, "write to %s: %w", topic, err))
	}
	if isInvalidRecord(err) {
		return txn.Errorf(errcode.InvalidArgument, "the record is too large or not valid%s", staffnote.New("for %s: %v", topic, err))
	}
	switch e.Code() {
	case kafka.ErrUnknownTopicOrPart, kafka.ErrUnknownTopic, kafka.ErrUnknownPartition:
		return txn.Errorf(errcode.Unavailable, "topic %s or its partition does not exist; has the platform been updated? %w", topic, err)
	case kafka.ErrQueueFull:
		return txn.Errorf(errcode.ResourceExhausted, "the producer queue is full; try again later: %w", err)
	default:
		if IsDenied(err) {
			return denied(fmt.Errorf("write to %s: %w", topic, err))
		}
		return unknown(txn.Errorf(errcode.Unavailable, "the brokers did not acknowledge: %w", err))
	}
}
