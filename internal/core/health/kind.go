package health

// The severities.
const (
	// Critical means that work has stopped, or that data is at risk. It pages, and status fails.
	Critical = "critical"
	// Error needs an operator, but can wait for working hours. It opens a ticket, and status fails. Whatever makes valid
	// requests fail although they are within their limits has at least this severity.
	Error = "error"
	// Warning is something that the platform copes with. It opens a ticket.
	Warning = "warning"
	// Info raises no alert.
	Info = "info"
)

// Kind is a kind of problem. docs/runbooks/README.md lists them.
type Kind struct {
	// Name is the reason of the problems of this kind, and a label of the metrics.
	Name     string
	Severity string
}

// kinds lists all kinds, so that a test can compare them with the runbooks. Only the declarations below add to it.
var kinds []Kind

func declare(name, severity string) Kind {
	k := Kind{Name: name, Severity: severity}
	kinds = append(kinds, k)
	return k
}

// Problems of processes and brokers.
var (
	NoProcessor         = declare("no_processor", Critical)
	NoOwner             = declare("no_owner", Critical)
	NoEdge              = declare("no_edge", Critical)
	NoStorageWorker     = declare("no_storage_worker", Critical)
	BrokersUnreachable  = declare("brokers_unreachable", Critical)
	SessionExpired      = declare("session_expired", Info)
	CheckFailed         = declare("check_failed", Critical)
	CheckIncomplete     = declare("check_incomplete", Warning)
	TopicUnavailable    = declare("topic_unavailable", Critical)
	ReplicasBehind      = declare("replicas_behind", Warning)
	NoRedundancy        = declare("no_redundancy", Warning)
	NotDurable          = declare("not_durable", Error)
	DiskNearlyFull      = declare("disk_nearly_full", Warning)
	TopicSettings       = declare("topic_settings", Critical)
	ExtraPartitions     = declare("extra_partitions", Info)
	MessageTooLarge     = declare("message_too_large", Critical)
	DataLoss            = declare("data_loss", Critical)
	DeleteDenied        = declare("delete_denied", Error)
	CertificateExpiring = declare("certificate_expiring", Warning)
	CertificateExpired  = declare("certificate_expired", Critical)
	NoTunnel            = declare("no_tunnel", Warning)
	TaskFailing         = declare("task_failing", Warning)
	Paused              = declare("paused", Warning)
	NoProgress          = declare("no_progress", Critical)
)

// Problems of requests.
var (
	RequestsFailing   = declare("requests_failing", Critical)
	Unauthenticated   = declare("unauthenticated", Warning)
	IssuerKeys        = declare("issuer_keys", Critical)
	MailFailing       = declare("mail_failing", Error)
	MailRefused       = declare("mail_refused", Warning)
	EdgeShedding      = declare("edge_shedding", Error)
	ProcessorShedding = declare("processor_shedding", Error)
	RequestsPaused    = declare("requests_paused", Error)
	LiveQueriesLate   = declare("live_queries_late", Warning)
	CallersLimited    = declare("callers_limited", Info)
	Advice            = declare("advice", Info)
)

// Problems of transactions.
var (
	RestoreFailing       = declare("restore_failing", Critical)
	SlotConflict         = declare("slot_conflict", Critical)
	CommitsFailing       = declare("commits_failing", Critical)
	CommitsLost          = declare("commits_lost", Warning)
	InvariantViolated    = declare("invariant_violated", Critical)
	HandlerBlocked       = declare("handler_blocked", Critical)
	SequenceGap          = declare("sequence_gap", Critical)
	Contention           = declare("contention", Error)
	ContentionTimeouts   = declare("contention_timeouts", Critical)
	LockOverdue          = declare("lock_overdue", Critical)
	ScheduledCallBlocked = declare("scheduled_call_blocked", Error)
	ScheduledCallsLate   = declare("scheduled_calls_late", Error)
	TimersNearLimit      = declare("timers_near_limit", Warning)
	TransactionOverdue   = declare("transaction_overdue", Critical)
	SagaStuck            = declare("saga_stuck", Critical)
	CompensationFailing  = declare("compensation_failing", Error)
	CallQueueFull        = declare("call_queue_full", Critical)
	FunctionMismatches   = declare("function_mismatches", Error)
	DeadLetters          = declare("dead_letters", Warning)
)

// Problems of databases.
var (
	DatabaseUnavailable  = declare("database_unavailable", Critical)
	DatabaseUnreachable  = declare("database_unreachable", Warning)
	DatabaseNotAdvancing = declare("database_not_advancing", Critical)
	DatabaseMismatch     = declare("database_mismatch", Critical)
	DatabaseBehind       = declare("database_behind", Critical)
	DatabaseOverloaded   = declare("database_overloaded", Error)
	LoadsFailing         = declare("loads_failing", Critical)
	TableLocked          = declare("table_locked", Critical)
	RowsRejected         = declare("rows_rejected", Critical)
	ReaderStopped        = declare("reader_stopped", Critical)
	StorageLag           = declare("storage_lag", Critical)
	InstancesDiffer      = declare("instances_differ", Error)
	Obligation           = declare("obligation", Error)
	IndexFailed          = declare("index_failed", Error)
	IndexUnavailable     = declare("index_unavailable", Error)
	IndexPending         = declare("index_pending", Info)
)

// Problems of schedules, sources, jobs and change handlers.
var (
	ScheduleLate     = declare("schedule_late", Error)
	ScheduleFailed   = declare("schedule_failed", Error)
	OffsetLost       = declare("offset_lost", Critical)
	UndecodableBatch = declare("undecodable_batch", Critical)
	TriggerRetrying  = declare("trigger_retrying", Error)
	SourceCompacted  = declare("source_compacted", Warning)
	JobFailed        = declare("job_failed", Error)
	JobStopped       = declare("job_stopped", Warning)
	JobBehind        = declare("job_behind", Warning)
	HandlerDormant   = declare("handler_dormant", Info)
)

// Problems that only a deep check finds.
var (
	Schema            = declare("schema", Critical)
	WriteGuardMissing = declare("write_guard_missing", Warning)
	RowsAtRisk        = declare("rows_at_risk", Warning)
	PlatformFile      = declare("platform_file", Critical)
	Unpublished       = declare("unpublished", Info)
	OneBroker         = declare("one_broker", Info)
	Pooler            = declare("pooler", Info)
)
