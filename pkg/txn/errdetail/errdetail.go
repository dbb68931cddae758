package errdetail

// Keys of Error.Details that the platform itself sets.
const (
	// TxnID is the transaction's id, as text.
	TxnID = "txn_id"
	// OriginalTxnID comes with errcode.AlreadyExists when a retry runs a different transaction
	// than the first request with its idempotency key. It is the id of the first one.
	OriginalTxnID = "original_txn_id"
	// Outcome is OutcomeUnknown when nobody can say whether the
	// transaction took effect.
	Outcome = "outcome"
	// OutcomeUnknown is the value of Outcome.
	OutcomeUnknown = "unknown"
	// Concern, Key and Command name the step that failed.
	Concern = "concern"
	Key     = "key"
	Command = "command"
	// Field names the field of the request that is at fault.
	Field = "field"
	// LimitBytes is the limit of a size that is exceeded, in bytes. With it
	// errcode.ResourceExhausted does not go away by trying again.
	LimitBytes = "limit_bytes"
	// ErrorID is an id under which a log has the cause of an error, see Withhold.
	ErrorID = "error_id"
	// Constraint names the constraint that refused.
	Constraint = "constraint"
	// Precondition says what was required of an instance, and Version
	// which version it has, 0 if it does not exist.
	Precondition = "precondition"
	Version      = "version"
	// Saga is SagaCompensated or SagaStuck, Refusal why a
	// compensation is refused.
	Saga              = "saga"
	CompensationError = "compensation_error"
	// Step is the number of the step, from 1, at which a saga failed.
	Step = "step"
	// Kept has the numbers of the steps, from 1, that a saga which failed has
	// done and did not undo, since they need no compensation.
	Kept = "kept"
)

// Keys in the error of a direct read that reached the wrong node.
const (
	// NotOwner is "true" if the node does not own the instance, is no longer sure that it does, or
	// cannot give the requested session guarantee. Find the owner again, or read through the log.
	NotOwner = "not_owner"
	// Owner is the ID of the node that advertises the instance's partition.
	Owner = "owner"
	// OwnerGRPC is the gRPC address of the owner, if it is an edge.
	OwnerGRPC = "owner_grpc"
	// OwnerHTTP is the HTTP address of the owner, if it is an edge.
	OwnerHTTP = "owner_http"
	// OwnerEpoch increases whenever the owner changes.
	OwnerEpoch = "owner_epoch"
	// RetryAfter is the number of milliseconds to wait before a retry. It is 0 if the owner is known.
	RetryAfter = "retry_after_ms"
)

// KeptEffects reports whether a transaction that ended with these details of an error has
// left effects, so that running it again would have some of them twice.
func KeptEffects(details map[string]string) bool {
	return details[Saga] == SagaStuck || details[Kept] != ""
}

// Plan marks the error that stands for a plan.
const Plan = "plan"

// Values of Saga.
const (
	// SagaCompensated: what had been done was undone.
	SagaCompensated = "compensated"
	// SagaStuck: a compensation is refused again and again; somebody has to
	// decide.
	SagaStuck = "stuck"
)
