package dispatch

import (
	"cmp"
	"fmt"
	"strconv"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// CheckSize returns the status with which to refuse a request of n bytes if an end user has sent it, and it is too large
// for m. Each protocol has already applied the edge's own limit, which holds for all callers.
func (m *Method) CheckSize(who *Client, n int) *status.Status {
	limit := cmp.Or(m.maxUserBytes, defaults.UserRequestBytes)
	if n <= limit || !who.Caller.EndUser { // of a streamed request, n counts only the beginning
		return nil
	}
	var remedy string
	switch {
	case m.Route:
		remedy = staffnote.New("to accept more, set Route.MaxRequestBytes")
	case !m.appliesRules: // the application cannot change the platform's methods
		remedy = staffnote.New("to accept more, raise the method's option max_request_bytes")
	}
	message := m.notes.Withhold(fmt.Sprintf("the request is larger than %d bytes, the limit of %s for end users; send less at once%s",
		limit, m.Name[1:], remedy))
	return rpcstatus.New(codes.ResourceExhausted, errreason.TooLarge, map[string]string{errdetail.LimitBytes: strconv.Itoa(limit)},
		"%s", message)
}

// checkSizeOption returns an error if the option max_request_bytes of m would not do what it says. An edge whose own
// limit has been lowered still serves the method.
func (m *Method) checkSizeOption(edgeLimit int) error {
	switch {
	case m.maxUserBytes == 0:
		return nil
	case !m.EndUsers:
		return fmt.Errorf("%s has the option max_request_bytes, which applies only to end users, but is not open to them", m.Name[1:])
	case m.maxUserBytes < defaults.UserRequestBytes: // a request in a URL can always be that large
		return fmt.Errorf("%s: max_request_bytes is %d, but can only raise the limit of %d; check the size in the method instead",
			m.Name[1:], m.maxUserBytes, defaults.UserRequestBytes)
	case m.maxUserBytes > edgeLimit:
		return fmt.Errorf("%s: max_request_bytes is %d, but the edge accepts no request above %d bytes",
			m.Name[1:], m.maxUserBytes, edgeLimit)
	}
	return nil
}
