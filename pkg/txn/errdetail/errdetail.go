package errdetail

// Keys of Error.Details that the platform itself sets.
const (
	// TxnID is the transaction's id, as text.
	TxnID = "txn_id"
	// Outcome is set to OutcomeUnknown if the transaction may or may not have taken effect.
	Outcome = "outcome"
	// OutcomeUnknown is a value of Outcome.
	OutcomeUnknown = "unknown"
	// OutcomeNone is the value of Outcome if the deadline passed while the transaction was queued or running, and a
	// processor has aborted it without effect.
	OutcomeNone = "none"
	// OutcomeKept is the value of Outcome if the transaction took effect, and the error stands in for a response that
	// is no longer available. This is the "committed" error of a retry; see txn.WithIdempotency.
	OutcomeKept = "kept"
	// Concern is the Concern of the step that failed.
	Concern = "concern"
	// Key is the instance key of the step that failed.
	Key = "key"
	// Command is the command of the step that failed.
	Command = "command"
	// Function is the name of the function that failed.
	Function = "function"
	// Field is the name of the invalid request field.
	Field = "field"
	// LimitBytes is the size limit that was exceeded, in bytes. If it accompanies
	// errcode.ResourceExhausted, a retry will fail too.
	LimitBytes = "limit_bytes"
	// LimitCount is the limit on a number of calls or keys that was exceeded.
	LimitCount = "limit_count"
	// ErrorID is the id under which the cause of the error was logged. Clients do not see the cause itself.
	ErrorID = "error_id"
	// Constraint is the name of the violated constraint.
	Constraint = "constraint"
	// Public, if a command's handler sets it to "true", declares that the error reveals nothing private. An end
	// user then gets the whole error, instead of only its code, even from an instance that it does not fully see.
	Public = "public"
	// StoredResponse, if an external command's handler sets it to "true" in a permanent error, declares that the other
	// service has stored this refusal as its response to the call's idempotency key. No earlier attempt can then have
	// taken effect, so the step needs neither its compensation nor an operator.
	StoredResponse = "stored_response"
	// NoRetry is "true" if a function or a command's handler has created the error with a code that would otherwise
	// invite a retry, such as errcode.ResourceExhausted. The error is the application's decision, and so is Final.
	NoRetry = "no_retry"
	// Backfill is set with errcode.Unavailable. It is the name of an index that cannot be read yet.
	Backfill = "backfill"
	// Precondition describes the precondition that failed.
	Precondition = "precondition"
	// Version is the actual version of the instance whose precondition failed, or 0 if it does not
	// exist.
	Version = "version"
	// Saga is the state of a failed saga: SagaCompensated or SagaStuck.
	Saga = "saga"
	// CompensationError is the error of the compensation on which a saga is stuck.
	CompensationError = "compensation_error"
	// ReplayError describes why a stuck saga cannot replay its function, or cannot run its next step.
	ReplayError = "replay_error"
	// Step is the 1-based number of the step at which a saga failed.
	Step = "step"
	// Kept is a comma-separated list of the 1-based numbers of the steps that a failed saga
	// completed and did not undo, because they have no compensation. It is "unknown" if the saga's progress was lost.
	Kept = "kept"
)

// Keys in the error of a request that can be served elsewhere, or later.
const (
	// NotOwner is "true" if a node has rejected a direct read. The edge then asks another node, or runs a transaction.
	NotOwner = "not_owner"
	// RetryAfter is the number of milliseconds to wait before a retry.
	RetryAfter = "retry_after_ms"
)

// KeptEffects reports whether a transaction that failed with the given error details left effects
// behind. Running it again would repeat those effects.
func KeptEffects(details map[string]string) bool {
	return details[Saga] == SagaStuck || details[Kept] != "" || details[Outcome] == OutcomeKept
}

// Final reports whether an error with the given details is the outcome of its idempotency key, whatever its code. A
// retry with that key gets the same error, because the application has refused the request, or because a saga has kept
// or undone some of its steps. Running that saga again could repeat a kept step, or mistake a refunded payment for a
// new one.
func Final(details map[string]string) bool {
	return details[NoRetry] != "" || details[Saga] != "" || KeptEffects(details)
}

// Plan is the key of a detail that marks an error as the answer to "txn explain" or the header edge.ExplainKey. Such an
// error does not report a failure; it describes how the transaction would run. Applications have their own uses for
// "plan".
const Plan = "explain_plan"

// Values of Saga.
const (
	// SagaCompensated means that all compensations have run.
	SagaCompensated = "compensated"
	// SagaStuck means that the saga can neither finish nor be undone: a compensation or a replay keeps failing, or
	// it was stopped after a step that cannot be undone. An operator must intervene.
	SagaStuck = "stuck"
)
