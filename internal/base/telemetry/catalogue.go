package telemetry

import "strings"

// Kind is the type of a metric.
type Kind string

// Kinds of metrics.
const (
	// KindCounter only increases during the life of a process.
	KindCounter Kind = "counter"
	// KindGauge is a current value.
	KindGauge Kind = "gauge"
	// KindHistogram is a distribution of values.
	KindHistogram Kind = "histogram"
)

// Labels of metrics. Their values come from the application, the platform file or the program, so
// their cardinality is bounded. No label holds an instance key or an ID.
const (
	LabelMethod    = "rpc_method"               // "package.Service/Method"
	LabelStatus    = "rpc_response_status_code" // a gRPC status code
	LabelCode      = "code"                     // OK or an error code
	LabelConcern   = "concern"                  // a Concern
	LabelCommand   = "command"                  // a command of a Concern
	LabelFunction  = "function"                 // a transaction function or a saga function
	LabelOutcome   = "outcome"                  // one of the values below
	LabelPartition = "partition"                // a partition number
	LabelLimit     = "limit"                    // an entry of edge.callers in the platform file
	LabelTarget    = "target"                   // a storage target
	LabelJob       = "job_name"                 // Prometheus has its own label "job"
	LabelSource    = "source"
	LabelReason    = "reason"   // the kind of a problem
	LabelCause     = "cause"    // of a refusal
	LabelPath      = "path"     // how a request has started
	LabelSeverity  = "severity" // of a problem
)

// Values of LabelOutcome.
const (
	OutcomeDone    = "done"
	OutcomeFailed  = "failed"
	OutcomeSkipped = "skipped"
)

// Values of Metric.Role.
const (
	RoleAll       = "every process"
	RoleEdge      = "edge"
	RoleProcessor = "processor"
	RoleStorage   = "storage worker"
)

// Metric describes one metric.
type Metric struct {
	// Name is the OpenTelemetry name, by which the instrument is created.
	Name string
	Kind Kind
	// Unit is a UCUM unit: s, By, or the counted thing in braces.
	Unit string
	// Role is the role of the processes that export the metric.
	Role   string
	Labels []string
	Help   string
}

// PrometheusName returns the metric's name in Prometheus. The series of a histogram add the
// suffixes _bucket, _sum and _count.
func (m Metric) PrometheusName() string {
	name := strings.ReplaceAll(m.Name, ".", "_")
	switch m.Unit {
	case "s":
		name += "_seconds"
	case "By":
		name += "_bytes"
	}
	if m.Unit == "By" && strings.HasSuffix(name, "_bytes_bytes") {
		name = strings.TrimSuffix(name, "_bytes")
	}
	if m.Kind == KindCounter {
		name += "_total"
	}
	return name
}

// Catalogue returns every metric of the platform.
func Catalogue() []Metric {
	const (
		counter, gauge, histogram = KindCounter, KindGauge, KindHistogram
		edge, processor, storage  = RoleEdge, RoleProcessor, RoleStorage
	)
	labels := func(names ...string) []string { return names }
	return []Metric{
		{"rkcy.platform.version", gauge, "", RoleAll, nil, "Version of the published configuration that the process uses."},
		{"rkcy.platform.partitions", gauge, "{partition}", RoleAll, labels(LabelConcern), "Published partition count of a Concern."},
		{"rkcy.problems", gauge, "{problem}", RoleAll, labels(LabelConcern, LabelReason, LabelSeverity),
			"1 for each kind of problem in this process. Edges, portals and admin processes report all that status shows."},

		{"rpc.server.call.duration", histogram, "s", edge, labels(LabelMethod, LabelStatus),
			"Duration of requests on all protocols."},
		{"rkcy.edge.in_flight", gauge, "{request}", edge, nil, "Requests in progress."},
		{"rkcy.edge.shed", counter, "{request}", edge, nil, "Requests and connections refused because the edge was full."},
		{"rkcy.edge.limited", counter, "{request}", edge, labels(LabelLimit),
			"Requests rejected because the caller exceeded its rate, share or budget. The label is the entry of edge.callers."},
		{"rkcy.edge.flow_control.refused", counter, "{transaction}", edge, labels(LabelCause),
			"Writes refused because the database is behind: timeout (no turn in time), backlog (the caller has too many " +
				"waiting) or full (the edge has)."},
		{"rkcy.edge.websockets", gauge, "{connection}", edge, nil, "Open WebSockets."},
		{"rkcy.edge.waiting", gauge, "{transaction}", edge, nil, "Submitted transactions whose response the edge is waiting for."},
		{"rkcy.edge.nodes", gauge, "{node}", edge, nil, "Nodes known through gossip, including this one; 0 if gossip is off."},
		{"rkcy.edge.remote_reads", counter, "{instance}", edge, nil,
			"Instances read directly from another node instead of through the log."},
		{"rkcy.live_queries", gauge, "{query}", edge, nil,
			"Live queries and subscriptions to single instances. A query that several subscribers share counts once."},
		{"rkcy.live_query.runs", counter, "{run}", edge, nil, "Completed runs of live queries."},
		{"rkcy.live_query.runs.unchanged", counter, "{run}", edge, nil,
			"Runs whose result did not change. If there are many, a query reads more than it needs."},
		{"rkcy.source.lag", gauge, "{record}", edge, labels(LabelSource),
			"Unprocessed records of a source, counted in offsets. All edges report the same value."},

		{"rkcy.step.duration", histogram, "s", processor, labels(LabelConcern, LabelCommand),
			"Time from a step's arrival in the log until its commit. If the step bypassed the log, the time starts when it runs."},
		{"rkcy.step.queue.duration", histogram, "s", processor, labels(LabelConcern),
			"Time that a step from the log waited before it ran, including waits for locks."},
		{"rkcy.step.execution.duration", histogram, "s", processor, labels(LabelConcern, LabelCommand),
			"Time spent in the command handler. Under load, the durations of steps and functions are sampled, so " +
				"use their quantiles and not their counts."},
		{"rkcy.step.commit.duration", histogram, "s", processor, labels(LabelConcern),
			"Time from the end of a step until its batch is committed."},
		{"rkcy.function.duration", histogram, "s", processor, labels(LabelFunction),
			"Duration of one run of a function, including the commands that ran within it."},
		{"rkcy.function.replays", counter, "{run}", processor, nil,
			"Times that a function ran again with the recorded results of its earlier calls."},
		{"rkcy.function.mismatches", counter, "{run}", processor, nil,
			"Replays that made different calls. Unless an upgrade is in progress, a function is not deterministic."},
		{"rkcy.commit.duration", histogram, "s", processor, labels(LabelOutcome), "Time taken to append a batch to the journal."},
		{"rkcy.commit.records", counter, "{record}", processor, nil, "Input records in committed batches."},
		{"rkcy.commits.lost", counter, "{commit}", processor, nil,
			"Commits whose outcome or delivery is uncertain. After each, the worker restores its partitions from the log."},
		{"rkcy.call.duration", histogram, "s", processor, labels(LabelConcern, LabelCommand, LabelCode),
			"Duration of external calls."},
		{"rkcy.calls", gauge, "{step}", processor, nil, "Steps waiting for an external call or its retry."},

		{"rkcy.transactions", counter, "{transaction}", processor, labels(LabelCode),
			"Ended transactions, by result code; OK means committed."},
		{"rkcy.transactions.open.age", gauge, "s", processor, nil,
			"Age of the oldest transaction that holds or waits for a lock, or 0. Waits for timers do not count."},
		{"rkcy.transactions.crossed", counter, "{transaction}", processor, nil,
			"Committed transactions and saga steps that used instances of more than one worker."},
		{"rkcy.worker.busy", counter, "s", processor, nil,
			"Time that the workers spent running transactions. A rate near 1 per worker means that they are saturated."},
		{"rkcy.transactions.started", counter, "{transaction}", processor, labels(LabelPath),
			"Requests that have reached a worker, including the platform's own, but not the calls of timers. The path `direct` " +
				"means that one has ended in a direct run, the fastest way. Otherwise it is the reason: `remote`, `uncached` or " +
				"`locked` (an instance), `known_key` (a retry, or a key that needs a lookup), `busy` (a limit, a deadline or a " +
				"cancellation), `unusual` (a panic, an invalid call, or a transaction near its size limit), `skipped` (most recent " +
				"ones of its function gave up), `saga`, `scheduled` (it has a start time) or `log_routing`."},
		{"rkcy.visits", counter, "{visit}", processor, nil, "Visits of transactions to instances."},
		{"rkcy.visits.local", counter, "{visit}", processor, nil,
			"Visits that ran in the same worker as the previous visit, without a message."},
		{"rkcy.hops", counter, "{record}", processor, nil, "Visits sent as messages, directly to another worker or through the log."},
		{"rkcy.messages.relayed", counter, "{record}", processor, nil,
			"Messages that arrived directly from another worker instead of through the log."},
		{"rkcy.markers", counter, "{record}", processor, nil, "Commit and abort markers received."},
		{"rkcy.changes", counter, "{change}", processor, nil, "Committed changes of instances."},
		{"rkcy.duplicates", counter, "{record}", processor, nil, "Duplicate visits that were dropped."},
		{"rkcy.idempotency.lookups", counter, "{key}", processor, nil, "Idempotency keys that were looked up in the database."},
		{"rkcy.repeats", counter, "{request}", processor, nil, "Retried requests that were recognized by their idempotency key."},
		{"rkcy.locks", gauge, "{hold}", processor, nil, "Locks that transactions hold on instances."},
		{"rkcy.lock.waiters", gauge, "{visit}", processor, nil, "Visits waiting for a lock."},
		{"rkcy.lock.waiters.bytes", gauge, "By", processor, nil, "Total size of the visits waiting for a lock."},
		{"rkcy.lock.waits", counter, "{visit}", processor, nil, "Visits that had to wait for a lock."},
		{"rkcy.restarts", counter, "{attempt}", processor, nil,
			"Times that a transaction released its locks and started again to avoid a deadlock."},
		{"rkcy.reruns", counter, "{run}", processor, nil, "Times that a transaction started again after a cache miss."},
		{"rkcy.expired", counter, "{transaction}", processor, nil, "Transactions whose deadline passed while they were waiting."},
		{"rkcy.processor.shed", counter, "{transaction}", processor, nil,
			"Transactions rejected because the database was too far behind, or the queues for locks were full."},
		{"rkcy.sagas.undone", counter, "{saga}", processor, nil, "Failed sagas that were compensated."},
		{"rkcy.sagas.stuck", gauge, "{saga}", processor, nil, "Sagas that can neither finish nor be undone, and need an operator."},
		{"rkcy.scheduled_calls", gauge, "{call}", processor, nil,
			"Unfinished scheduled calls in the primary database. All processors report the same value."},
		{"rkcy.scheduled_calls.loaded", gauge, "{call}", processor, nil,
			"Scheduled calls that are in memory, because they are due soon or are not yet in the database."},
		{"rkcy.scheduled_calls.size", gauge, "By", processor, nil, "Memory used by scheduled calls."},
		{"rkcy.scheduled_calls.delay", gauge, "s", processor, nil,
			"How long the next scheduled call has been overdue, or 0."},
		{"rkcy.timers.size", gauge, "By", processor, nil,
			"Memory used by waiting sagas, and by transactions that wait for a retry."},
		{"rkcy.dead_letters", counter, "{record}", processor, nil, "Records written to dead-letter topics."},
		{"rkcy.handler.panics", counter, "{panic}", processor, nil, "Panics in handlers and functions."},
		{"rkcy.handler.blocked", gauge, "{handler}", processor, nil,
			"Handlers and functions that have been running for 10 s, including abandoned ones."},
		{"rkcy.config.version", gauge, "", processor, nil, "Version of the config Concerns that handlers see."},
		{"rkcy.cache.hits", counter, "{instance}", processor, nil, "Instances that were found in the cache."},
		{"rkcy.cache.misses", counter, "{instance}", processor, nil,
			"Instances that were not in the cache. Transactions that wait for the same instance count as one miss."},
		{"rkcy.cache.miss.duration", histogram, "s", processor, labels(LabelConcern, LabelOutcome),
			"Time that a transaction or read waited for the database. The label names the last Concern that it " +
				"waited for, and is empty for an idempotency key."},
		{"rkcy.cache.loads", counter, "{instance}", processor, nil, "Instances read from the primary target."},
		{"rkcy.cache.evictions", counter, "{instance}", processor, nil, "Instances evicted from the cache."},
		{"rkcy.cache.size", gauge, "By", processor, nil, "Size of the cached instances."},
		{"rkcy.cache.unflushed", gauge, "By", processor, nil, "Size of the cached instances that cannot be evicted, " +
			"because they are not in the database yet or a transaction is using them."},
		{"rkcy.cache.instances", gauge, "{instance}", processor, nil, "Instances in the cache."},
		{"rkcy.standby.partitions", gauge, "{partition}", processor, nil, "Partitions that the process follows as a standby."},
		{"rkcy.standby.instances", gauge, "{instance}", processor, nil,
			"Instances that a standby would have in its cache after a takeover."},
		{"rkcy.standby.size", gauge, "By", processor, nil, "Size of the instances that a standby keeps."},
		{"rkcy.standby.lag", gauge, "{change}", processor, nil, "Changes that a standby has yet to read."},
		{"rkcy.standby.discarded", counter, "{partition}", processor, nil,
			"Times that a standby discarded its copy of a partition because it might differ from the log."},
		{"rkcy.partitions.preloading", gauge, "{partition}", processor, nil,
			"Partitions whose instances are being preloaded from the primary target."},
		{"rkcy.partitions.owned", gauge, "{partition}", processor, labels(LabelConcern), "Partitions that the process owns."},
		{"rkcy.partitions.restoring", gauge, "{partition}", processor, nil, "Assigned partitions that are still being restored."},
		{"rkcy.partition.lag", gauge, "{offset}", processor, labels(LabelConcern, LabelPartition),
			"Offsets between a process partition's committed position and its end. The position is committed at " +
				"most twice a second."},

		{"rkcy.storage.apply.duration", histogram, "s", storage, labels(LabelConcern, LabelTarget, LabelOutcome),
			"Duration of database transactions, each of which writes one batch."},
		{"rkcy.storage.delay", histogram, "s", storage, labels(LabelConcern, LabelTarget),
			"Time from when a batch's oldest change reached the log until the database committed it."},
		{"rkcy.storage.batches", counter, "{batch}", storage, labels(LabelConcern, LabelTarget), "Database transactions committed."},
		{"rkcy.storage.changes", counter, "{change}", storage, labels(LabelConcern, LabelTarget),
			"Changes applied, including changes that a later one in the same batch replaced."},
		{"rkcy.storage.lag", gauge, "s", storage, labels(LabelConcern, LabelTarget),
			"Age of the oldest change that has been read but not applied to the target; 0 if there is none."},
		{"rkcy.storage.lag.offsets", gauge, "{offset}", storage, labels(LabelConcern, LabelTarget),
			"Offsets that the target has yet to apply, summed over all partitions."},
		{"rkcy.storage.write_spacing", gauge, "s", storage, labels(LabelConcern, LabelTarget),
			"Pause that each edge inserts between writes while the primary database is overloaded. All Concerns " +
				"have the same value."},
		{"rkcy.storage.failing", gauge, "", storage, labels(LabelConcern, LabelTarget),
			"1 while any write to the target is failing, even for a single row."},
		{"rkcy.job.instances", counter, "{instance}", storage, labels(LabelJob, LabelOutcome),
			"Instances that a job has processed here. An instance is skipped if it was deleted or does not match the filter."},
		{"rkcy.job.remaining", gauge, "{instance}", storage, labels(LabelJob),
			"Instances that a running job has yet to read. All storage workers report about the same value."},
		{"rkcy.job.run.age", gauge, "s", storage, labels(LabelJob),
			"Time since a job's latest run started. For a scheduled run, it counts from the due time."},
		{"rkcy.index.building", gauge, "", storage, labels(LabelConcern),
			"1 while an index is being built, and requests cannot use it."},
		{"rkcy.index.build.done", gauge, "{entry}", storage, labels(LabelConcern),
			"Rows and entries that the current stage of an index's build has processed."},
		{"rkcy.index.build.remaining", gauge, "{entry}", storage, labels(LabelConcern),
			"Rows and entries that the current stage has yet to process; 0 while the build compares the index with the rows."},
	}
}
