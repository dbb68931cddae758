package sink

import (
	"context"
	"time"
)

// InboxRequest is a command that another program has inserted into the inbox table.
type InboxRequest struct {
	// Number identifies the request.
	Number int64
	// Transaction identifies the database transaction that inserted the request. Requests with the
	// same value run as one transaction.
	Transaction string
	// Concern, Key and Command name the instance and the command to run on it.
	Concern, Key, Command string
	// Payload is the command's payload in JSON.
	Payload []byte
	// Begun is the time of the first attempt to run the command whose outcome is still unknown. It is zero if the
	// command has not been attempted yet, or if all earlier attempts are known to have had no effect.
	Begun time.Time
}

// InboxResponse is the outcome of an InboxRequest. If Code is empty, the request had no effect and
// will be retried.
type InboxResponse struct {
	Number int64
	// Result is the command's result in JSON.
	Result []byte
	// Code is the name of the status code, and Error the error message, if any.
	Code, Error string
}

// Inbox is a database through which other programs request commands. Implementations must be safe
// for concurrent use.
type Inbox interface {
	// Serve passes the pending requests to the run function, stores the responses that it returns,
	// and returns the number of completed requests. Normally only one process serves the inbox at a
	// time, but after a failure a request may be delivered again.
	Serve(ctx context.Context, run func(context.Context, []InboxRequest) []InboxResponse) (completed int, err error)
}
