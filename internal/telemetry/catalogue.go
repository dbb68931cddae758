package telemetry

import "strings"

// Kind is how a metric behaves.
type Kind string

// The kinds.
const (
	// KindCounter only grows while a process lives.
	KindCounter Kind = "counter"
	// KindGauge is how much there is now.
	KindGauge Kind = "gauge"
	// KindHistogram counts values by size.
	KindHistogram Kind = "histogram"
)

// Labels of metrics. Each has as many values as the application, the platform
// file or the program has names for; none is a key or an id.
const (
	LabelMethod    = "rpc_method"               // of a service, as "package.Service/Method"
	LabelStatus    = "rpc_response_status_code" // OK or the code of gRPC
	LabelCode      = "code"                     // OK or why something was refused
	LabelConcern   = "concern"                  // a Concern
	LabelCommand   = "command"                  // a command of a Concern
	LabelOutcome   = "outcome"                  // OutcomeDone or OutcomeFailed
	LabelPartition = "partition"                // number of a partition
	LabelLimit     = "limit"                    // an entry of edge.callers in the platform file
	LabelTarget    = "target"                   // a storage target
	LabelSchedule  = "schedule"
	LabelSource    = "source"
	LabelReason    = "reason" // why a partition is stalled
)

// Values of LabelOutcome.
const (
	OutcomeDone   = "done"
	OutcomeFailed = "failed"
)

// Roles that have metrics.
const (
	RoleAll       = "every process"
	RoleEdge      = "edge"
	RoleProcessor = "processor"
	RoleStorage   = "storage worker"
)

// Metric describes one metric.
type Metric struct {
	// Name as OpenTelemetry has it. Instruments are made by it, once, where it is measured.
	Name string
	Kind Kind
	// Unit is one of UCUM: s, By, or what is counted in braces.
	Unit string
	// Role is who has it.
	Role   string
	Labels []string
	Help   string
}

// PrometheusName returns what Prometheus calls a metric; of a histogram there are
// more, with _bucket, _sum and _count behind.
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
		{"rkcy.platform.version", gauge, "", RoleAll, nil, "Version of the published platform that the process goes by."},
		{"rkcy.platform.partitions", gauge, "{partition}", RoleAll, labels(LabelConcern), "Partitions that a Concern has, as published."},
		{"rkcy.stalls", gauge, "{partition}", RoleAll, labels(LabelConcern, LabelReason), "Partitions that cannot make progress, as seen by this process. A stalled storage worker or change handler counts as one. Several processes can report the same partition."},

		{"rpc.server.call.duration", histogram, "s", edge, labels(LabelMethod, LabelStatus), "Time that requests took, on all protocols. The metric is that of OpenTelemetry."},
		{"rkcy.edge.in_flight", gauge, "{request}", edge, nil, "Requests that are worked on."},
		{"rkcy.edge.shed", counter, "{request}", edge, nil, "Requests refused since as many as the limit were in flight."},
		{"rkcy.edge.limited", counter, "{request}", edge, labels(LabelLimit), "Requests refused since their callers had used up their rate or share, by the entry of edge.callers."},
		{"rkcy.edge.websockets", gauge, "{connection}", edge, nil, "Open WebSockets."},
		{"rkcy.edge.waiting", gauge, "{transaction}", edge, nil, "Transactions that were submitted and whose end is waited for."},
		{"rkcy.edge.nodes", gauge, "{node}", edge, nil, "Nodes of the cluster that gossip knows, this one included; 0 without gossip."},
		{"rkcy.edge.remote_reads", counter, "{instance}", edge, nil, "Instances that were read from the cache of another node, instead of through the log."},
		{"rkcy.edge.result_cache_hits", counter, "{transaction}", edge, nil, "Transaction results that were found at this edge or another one, without reading the log."},
		{"rkcy.edge.store.bytes", gauge, "By", edge, nil, "What the local store keeps; 0 without one."},
		{"rkcy.edge.store.hits", counter, "{value}", edge, nil, "Values that the local store had."},
		{"rkcy.edge.store.misses", counter, "{value}", edge, nil, "Values that the local store did not have."},
		{"rkcy.edge.store.dropped", counter, "{value}", edge, nil, "Values that the local store did not take: it could not follow, the disk is full, or they are too long."},
		{"rkcy.edge.store.errors", counter, "{fault}", edge, nil, "Reads and writes of the local store that failed."},
		{"rkcy.schedule.failed", gauge, "{schedule}", edge, labels(LabelSchedule), "1 if the latest run of a schedule failed, else 0. All edges say the same."},
		{"rkcy.schedule.late", gauge, "s", edge, labels(LabelSchedule), "For how long a run of a schedule is due that no edge has begun."},
		{"rkcy.source.lag", gauge, "{record}", edge, labels(LabelSource), "Records of a source that were not used yet, in offsets. All edges say the same."},

		{"rkcy.step.duration", histogram, "s", processor, labels(LabelConcern, LabelCommand), "Time from when a step came into the log until its effects were committed. Of a step that did not hop, from its execution on."},
		{"rkcy.step.queue.duration", histogram, "s", processor, labels(LabelConcern), "Time from when a step came into the log until it was executed: waiting to be read, for the batch before it, and behind holds. Steps that did not hop are not counted."},
		{"rkcy.step.execution.duration", histogram, "s", processor, labels(LabelConcern, LabelCommand), "Time in the handler."},
		{"rkcy.step.commit.duration", histogram, "s", processor, labels(LabelConcern), "Time from the end of the execution until the batch was in the journal: the rest of the batch, the one in flight, and its own."},
		{"rkcy.commit.duration", histogram, "s", processor, labels(LabelOutcome), "Time that it took to write a batch to the journal."},
		{"rkcy.commit.records", counter, "{record}", processor, nil, "Input records of committed batches."},
		{"rkcy.commits.lost", counter, "{commit}", processor, nil, "Commits whose outcome was not known, or whose effects may not have arrived: the worker dropped what it had in memory and restored its partitions."},
		{"rkcy.call.duration", histogram, "s", processor, labels(LabelConcern, LabelCommand, LabelCode), "Time that calls of other services took, by how they ended: OK, or with which error. All but refusals are tried again."},
		{"rkcy.calls", gauge, "{step}", processor, nil, "Steps that wait for the answer of another service, or for their next try."},

		{"rkcy.transactions", counter, "{transaction}", processor, labels(LabelCode), "Transactions that ended, by how: OK, or why they were refused."},
		{"rkcy.transactions.open.age", gauge, "s", processor, nil, "Age of the oldest transaction that holds or waits for an instance here; those that wait for a time of their own are left out. 0: there is none."},
		{"rkcy.visits", counter, "{visit}", processor, nil, "Visits of transactions to instances."},
		{"rkcy.visits.local", counter, "{visit}", processor, nil, "Visits that did not hop through the log."},
		{"rkcy.hops", counter, "{record}", processor, nil, "Visits written to the log."},
		{"rkcy.markers", counter, "{record}", processor, nil, "Commit and abort markers received."},
		{"rkcy.changes", counter, "{change}", processor, nil, "Committed changes of instances."},
		{"rkcy.duplicates", counter, "{record}", processor, nil, "Visits that arrived a second time and were ignored."},
		{"rkcy.idempotency.lookups", counter, "{key}", processor, nil, "Idempotency keys that were looked up in the database."},
		{"rkcy.repeats", counter, "{request}", processor, nil, "Requests whose idempotency key was known."},
		{"rkcy.locks", gauge, "{hold}", processor, nil, "Holds of transactions on instances."},
		{"rkcy.lock.waiters", gauge, "{visit}", processor, nil, "Visits that wait behind holds."},
		{"rkcy.lock.waiters.bytes", gauge, "By", processor, nil, "Size of the visits that wait behind holds."},
		{"rkcy.lock.waits", counter, "{visit}", processor, nil, "Visits that had to wait behind a hold."},
		{"rkcy.restarts", counter, "{attempt}", processor, nil, "Attempts that gave up all they held, by wait-die, to start again."},
		{"rkcy.expired", counter, "{transaction}", processor, nil, "Transactions whose deadline passed while they were parked."},
		{"rkcy.processor.shed", counter, "{transaction}", processor, nil, "Transactions refused since too much waits for the database or behind holds."},
		{"rkcy.sagas.undone", counter, "{saga}", processor, nil, "Sagas that went back."},
		{"rkcy.sagas.stuck", gauge, "{saga}", processor, nil, "Sagas whose compensation is refused, which wait for somebody."},
		{"rkcy.dead_letters", counter, "{record}", processor, nil, "Records written to error topics."},
		{"rkcy.handler.panics", counter, "{panic}", processor, nil, "Panics of handlers."},
		{"rkcy.handler.blocked", gauge, "{handler}", processor, nil, "Handlers that have been running for 10 s, including abandoned ones."},
		{"rkcy.config.version", gauge, "", processor, nil, "Version of the config Concerns that handlers see."},
		{"rkcy.cache.hits", counter, "{instance}", processor, nil, "Visits from the log whose instance was in memory."},
		{"rkcy.cache.misses", counter, "{instance}", processor, nil, "Visits from the log whose instance was not."},
		{"rkcy.cache.loads", counter, "{instance}", processor, nil, "Instances read from the primary target."},
		{"rkcy.cache.evictions", counter, "{instance}", processor, nil, "Instances that made room for others."},
		{"rkcy.cache.size", gauge, "By", processor, nil, "Size of the instances in memory."},
		{"rkcy.cache.unflushed", gauge, "By", processor, nil, "Size of those that cannot be evicted: the database does not have them yet, or a transaction works on them."},
		{"rkcy.cache.instances", gauge, "{instance}", processor, nil, "Instances in memory."},
		{"rkcy.partitions.owned", gauge, "{partition}", processor, labels(LabelConcern), "Partitions that the process owns."},
		{"rkcy.partitions.restoring", gauge, "{partition}", processor, nil, "Partitions that the process owns and that are being restored."},
		{"rkcy.partition.lag", gauge, "{offset}", processor, labels(LabelConcern, LabelPartition), "Offsets of a process partition between the committed position and its end. The position is committed twice a second."},

		{"rkcy.storage.apply.duration", histogram, "s", storage, labels(LabelConcern, LabelTarget, LabelOutcome), "Time that database transactions took, each of which is one batch."},
		{"rkcy.storage.delay", histogram, "s", storage, labels(LabelConcern, LabelTarget), "Time from when the oldest change of a batch came into the log until it was in the target."},
		{"rkcy.storage.batches", counter, "{batch}", storage, labels(LabelConcern, LabelTarget), "Database transactions committed."},
		{"rkcy.storage.changes", counter, "{change}", storage, labels(LabelConcern, LabelTarget), "Changes applied. Of several to one instance in a batch only the last is written as a row."},
		{"rkcy.storage.lag", gauge, "s", storage, labels(LabelConcern, LabelTarget), "Age of the oldest change that was read and is not in the target. 0: there is none."},
		{"rkcy.storage.lag.offsets", gauge, "{offset}", storage, labels(LabelConcern, LabelTarget), "Offsets of all partitions between the target's position and their ends."},
		{"rkcy.storage.failing", gauge, "", storage, labels(LabelConcern, LabelTarget), "1 while the target, or a partition or a row of it, cannot be written."},
	}
}
