package errreason

// Domain is the domain of every google.rpc.ErrorInfo.
const Domain = "rocketcycle"

// Reasons for rejecting a request. The request had no effect.
const (
	Role         = "ROLE_REQUIRED"       // the caller's role is too low, or it lacks a permission
	Internal     = "INTERNAL_METHOD"     // the method is marked internal
	Origin       = "FOREIGN_ORIGIN"      // the Origin or Host header is not allowed
	TooLarge     = "REQUEST_TOO_LARGE"   // the request or its response exceeds a size limit; do not retry
	Overloaded   = "TOO_MANY_IN_FLIGHT"  // the edge has reached its limit on requests, WebSockets or memory
	CallerLimit  = "CALLER_LIMIT"        // the caller has exceeded its rate, its budget or its share of the edge's capacity
	NotRun       = "NOT_RUN"             // a request in the file of the batch command was not sent
	Precondition = "PRECONDITION_FAILED" // If-Match or If-None-Match was not satisfied
	NotModified  = "NOT_MODIFIED"        // the client's cached response is current
	Explained    = "EXPLAINED"           // the client asked for the transaction's plan, which is in the error message
)

// NoResponse is the reason that a client gives if a request has an unknown outcome, and its last attempt got no
// response from an edge.
const NoResponse = "NO_RESPONSE"

// Reasons for rejecting or ending a subscription.
const (
	TooManySubscriptions = "TOO_MANY_SUBSCRIPTIONS" // the edge has reached its limit
	ListTooLarge         = "LIST_TOO_LARGE"         // a live list exceeds its limit; use a narrower filter
	SlowReader           = "SLOW_READER"            // the client did not read its events
	Reconnect            = "RECONNECT"              // the edge is stopping; resume on another from the last position
)
