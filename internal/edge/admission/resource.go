package admission

import (
	"math/bits"

	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

// Resource is something of which an edge has a limited amount.
type Resource int

// The resources.
const (
	// Requests counts requests from their arrival until their response.
	Requests Resource = iota
	// Sockets counts WebSockets.
	Sockets
	// Streams counts the gRPC streams that calls share.
	Streams
	// Subscriptions counts the streaming calls that have no deadline.
	Subscriptions
	// Probes counts health and reflection calls. They need no credentials, so they must not displace anything else.
	Probes
	// Bytes is the memory of unsent responses, and of the requests of end users.
	Bytes
	// ListBytes is the memory of end users' live lists and live queries. They last for hours, and so must not displace responses.
	ListBytes
	// Methods counts running methods, for which a stopping edge waits. It has no limit. It differs from Requests because
	// a method can outlast its HTTP request.
	Methods

	resources
)

// Cost is an amount of each resource.
type Cost [resources]int

// isRequest reports whether c counts against the caller's rate, and is refused while the caller is over budget. A
// call stream is not, because the Go client opens one without the application's asking.
func (c *Cost) isRequest() bool { return c[Requests]+c[Sockets]+c[Subscriptions] > 0 }

// isMemory reports whether r is counted in bytes.
func (r Resource) isMemory() bool { return r == Bytes || r == ListBytes }

// Coarse rounds up the size of data that a caller may not see in full, to a power of two. A caller can find out exactly
// where its refusals begin, and would learn the size from that.
func Coarse(bytes int) int { return 1 << bits.Len(uint(max(bytes-1, 0))) }

// SmallBytes is the memory of each kind that a caller always gets. It is less than its connection costs anyway.
const SmallBytes = 16 << 10

// description is what clients are told about a resource.
type description struct {
	name   string // the detail "resource"
	unit   string // follows a number
	reason string // for a refusal because the edge has no more
}

func (r Resource) describe() description {
	return [resources]description{
		Requests:      {"requests", "requests in flight", errreason.Overloaded},
		Sockets:       {"websockets", "WebSockets", errreason.Overloaded},
		Streams:       {"streams", "call streams", errreason.Overloaded},
		Subscriptions: {"subscriptions", "subscriptions", errreason.TooManySubscriptions},
		Probes:        {"probes", "health and reflection calls", errreason.TooManySubscriptions},
		Bytes:         {"memory", "bytes of requests and unread responses", errreason.Overloaded},
		ListBytes:     {"list_memory", "bytes of live lists and live queries", errreason.Overloaded},
	}[r]
}
