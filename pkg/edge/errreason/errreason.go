package errreason

// Domain is the domain of every google.rpc.ErrorInfo.
const Domain = "rocketcycle"

// Reasons why a request was not run. Nothing was done.
const (
	Role         = "ROLE_REQUIRED"       // the caller may not make this request
	Internal     = "INTERNAL_METHOD"     // the method is marked internal
	Origin       = "FOREIGN_ORIGIN"      // the page may not connect
	TooLarge     = "REQUEST_TOO_LARGE"   // the request exceeds MaxRequestBytes; do not try again
	Overloaded   = "TOO_MANY_IN_FLIGHT"  // the edge has reached MaxInFlight
	CallerLimit  = "CALLER_LIMIT"        // the caller has used up its rate or its share
	NotRun       = "NOT_RUN"             // an item of a batch was not begun
	Precondition = "PRECONDITION_FAILED" // the instance has another version
	NotModified  = "NOT_MODIFIED"        // the client has this response already
	Explained    = "EXPLAINED"           // the message is the plan that was asked for
)

// Reasons why a watch or a subscription was refused or has ended.
const (
	TooManyWatches = "TOO_MANY_WATCHES" // the edge or the connection has reached its limit
	SlowReader     = "SLOW_READER"      // the client did not read its events
	Reconnect      = "RECONNECT"        // the edge stops; continue at another one from the last position
)
