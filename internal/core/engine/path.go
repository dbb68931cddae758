package engine

// Path says how a request has started: with a direct run that has ended it, or else why it has taken the general path.
type Path int

const (
	// PathDirect means that the transaction has ended in a direct run.
	PathDirect Path = iota
	// PathRemote means that it needs an instance of another worker.
	PathRemote
	// PathUncached means that it needs something from the database.
	PathUncached
	// PathLocked means that another transaction holds, awaits or has reserved one of its instances.
	PathLocked
	// PathKnownKey means that its idempotency key has a record, or that only the database can tell.
	PathKnownKey
	// PathBusy means that a limit, a deadline, a cancellation, a crash or earlier work has to be considered.
	PathBusy
	// PathUnusual means that a call is invalid, a handler has panicked, it is near its size limit, or it is accepted work
	// that needs another attempt.
	PathUnusual
	// PathSkipped means that most recent requests of its kind have given up.
	PathSkipped
	// PathSaga means that it is a saga.
	PathSaga
	// PathScheduled means that it has a start time, or has been restored from a backup.
	PathScheduled
	// PathLogRouting means that the platform routes all transactions through the log.
	PathLogRouting

	pathCount
)

// String returns the label of p in metrics.
func (p Path) String() string {
	return [pathCount]string{
		"direct", "remote", "uncached", "locked", "known_key", "busy", "unusual", "skipped", "saga", "scheduled", "log_routing",
	}[p]
}
