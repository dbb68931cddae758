package edge

// These names are used as gRPC metadata keys, envelope headers and HTTP headers.
const (
	// IdempotencyKey is a request header. A request that is retried with the same key takes effect
	// once and returns the same result.
	IdempotencyKey = "idempotency-key"
	// TxnIDKey is a response header with the IDs of the transactions that the request ran, in
	// order: the first 10, and the one with which a unary method has written.
	TxnIDKey = "rkcy-txn-id"
	// ReplayedKey is a response header that is "true" if the result comes from an earlier request
	// with the same idempotency key.
	ReplayedKey = "idempotent-replayed"
	// OutcomeKey is a trailer of a failed unary call to the gRPC address. "recorded" means that the error is the outcome
	// of all calls with its idempotency key. "rejected" means that this call has had no effect, and that gRPC has made
	// no earlier attempt at it. "committed" means that the request has taken effect, but that its response is lost.
	// Without the trailer, the request may have taken effect.
	OutcomeKey = "rkcy-outcome"
	// ExplainKey is a request header. If it is "true", the transaction runs and is rolled back. Its calls
	// and their results are returned as the message of an ABORTED status with the reason errreason.Explained.
	// If the edge authenticates callers, the header requires the operator role.
	ExplainKey = "rkcy-explain"
	// RevealKey is a request header with which an admin gets the sensitive fields that the platform's reads, lists and
	// crud methods mask for staff. Its value is the reason, which is recorded in the audit log.
	RevealKey = "rkcy-reveal"
	// ETagKey is a response header with the version of the instance that the request addressed.
	ETagKey = "etag"
	// IfMatchKey is a request header. The request fails unless the instance's version matches one
	// of the tags or, for "*", the instance exists.
	IfMatchKey = "if-match"
	// IfNoneMatchKey is a request header. A write fails if the instance's version matches one of
	// the tags or, for "*", the instance exists. A read returns "not modified" if the tag of its
	// response matches.
	IfNoneMatchKey = "if-none-match"
	// PreferKey is a request header. With "respond-async", the server responds as soon as the
	// transaction is in the log, with its ID instead of its result (202 over HTTP). With "wait=N",
	// the server waits at most N seconds. With both, it returns the result if one is available
	// within N seconds, and the ID otherwise. A hand-written method ignores "respond-async" unless it
	// opts in with txn.TypedStep.Final.
	PreferKey = "prefer"
	// LocationKey is a response header with the path at which to fetch the result of an
	// asynchronous transaction. A method can also set it, to the path of what it has created.
	LocationKey = "location"
	// HTTPCodeKey is a response header with which a hand-written method chooses its HTTP status, such as "201". The
	// status must be listed in the method's option http_response. HTTP clients do not get the header itself.
	HTTPCodeKey = "x-http-code"
)

// Paths that every server serves on its HTTP address.
const (
	// SocketPath accepts WebSocket connections.
	SocketPath = "/v1/ws"
)
