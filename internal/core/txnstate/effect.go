package txnstate

import (
	"strconv"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The commands with which added steps change an index at once.
const (
	CommandInsert = "insert"
	CommandRemove = "remove"
)

// CommandReindex is the built-in command that corrects the entry of an instance in an index. Its payload is an
// rkcyv1.Reindex.
const CommandReindex = "rkcy.reindex"

// CommandAuthorize is the added step that applies the write rule to a command that is being scheduled. Its payload is the
// name of that command.
const CommandAuthorize = "rkcy.authorize"

// CommandRecipient is the deferred step that checks a scheduled best-effort call on its instance. It adds CommandBind, which
// gives the call its recipient. The payload of both is an rkcyv1.Binding.
const (
	CommandRecipient = "rkcy.recipient"
	CommandBind      = "rkcy.bind"
)

// SuccessorGap separates the versions of an instance from those of the next one with its key, in a Concern that has a
// best-effort command. No instance changes that often while a call waits for it.
const SuccessorGap = 1 << 32

// IsDeferred reports whether s is an added step that runs only once the function has returned.
func IsDeferred(s *rkcyv1.Step) bool {
	switch s.GetCommand() {
	case CommandInsert, CommandRemove, CommandAuthorize, txnctx.CommandRole:
		return false
	}
	return s.GetOwner() != ""
}

// FieldOverhead bounds the bytes that a protobuf field needs besides its value, including the growth of
// the enclosing lengths.
const FieldOverhead = 16

// HasExtras reports whether the ExtrasSize of a change, which must not be nil, is above 0.
func HasExtras(c *rkcyv1.Change) bool { return c.Before != nil || len(c.Events)+len(c.Calls) > 0 }

// ExtrasSize returns an upper bound for the size of the before-image, the events and the scheduled calls of a change.
func ExtrasSize(c *rkcyv1.Change) int {
	n := EventsSize(c.GetEvents())
	if c.GetBefore() != nil {
		n += len(c.GetBefore()) + FieldOverhead
	}
	for _, call := range c.GetCalls() { // a Pending record, a state record that repeats the key, and a tombstone
		n += 3*len(call.GetTxn()) + len(c.GetKey()) + len(call.GetName()) + 512
	}
	return n
}

// EventsSize returns an upper bound for the size of events.
func EventsSize(events []*rkcyv1.Event) (n int) {
	for _, e := range events {
		n += len(e.GetType()) + len(e.GetTopic()) + len(e.GetValue()) + FieldOverhead
	}
	return n
}

// ErrTooMany returns the error for a number of calls or keys that exceeds its limit.
func ErrTooMany(limit int, format string, args ...any) *txn.Error {
	return txn.Errorf(errcode.InvalidArgument, format, args...).With(errdetail.LimitCount, strconv.Itoa(limit))
}

// ErrTooLarge returns the error for something that has n bytes, and thus exceeds its limit. Waiting cannot help, so
// the code is not errcode.ResourceExhausted, which clients, proxies and our own retries take for overload.
func ErrTooLarge(what string, n, limit int) *txn.Error {
	return txn.Errorf(errcode.InvalidArgument, "the %s has grown to %d bytes; at most %d are allowed", what, n, limit).
		With(errdetail.LimitBytes, strconv.Itoa(limit))
}
