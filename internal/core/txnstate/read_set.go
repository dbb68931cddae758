package txnstate

import (
	"maps"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The response to the run of a live query says what the run has depended on. See docs/design/live-queries.md#read-sets.

// DetailNotLive is set in the error of a function that cannot be a live query.
const DetailNotLive = "not_live"

// ConfigHash stands for the config Concerns among the instances of a read set.
const ConfigHash = 0

// InstanceHash identifies an instance in a read set. A collision only causes a run that changes nothing.
func InstanceHash(concern, key string) uint64 {
	return 31*xxhash.Sum64String(concern) + xxhash.Sum64String(key)
}

// IsLive reports whether the response to t has a read set: t is a run of a live query, or plain calls share it.
func IsLive(t *rkcyv1.Transaction) bool { return t.GetLive() != rkcyv1.LiveRun_LIVE_RUN_NONE }

// IsRerun reports whether t is a run of a live query for which no new subscriber waits.
func IsRerun(t *rkcyv1.Transaction) bool {
	return t.GetLive() == rkcyv1.LiveRun_LIVE_RUN_AGAIN || t.GetLive() == rkcyv1.LiveRun_LIVE_RUN_SMALL
}

// IsFollowed reports whether t is a run of a live query.
func IsFollowed(t *rkcyv1.Transaction) bool {
	return IsLive(t) && t.GetLive() != rkcyv1.LiveRun_LIVE_RUN_ONCE
}

// Tracker notes in a visit the inputs that leave no trace in its steps. It implements handlerctx.Tracker. A nil Tracker notes
// nothing.
type Tracker rkcyv1.ReadSet

// TrackerOf returns nil unless the response to v has a read set.
func TrackerOf(v *rkcyv1.Visit) *Tracker {
	if !IsLive(v.GetTxn()) {
		return nil
	}
	if v.Reads == nil {
		v.Reads = &rkcyv1.ReadSet{}
	}
	return (*Tracker)(v.Reads)
}

// UsedCaller notes that the run may depend on who its caller is.
func (t *Tracker) UsedCaller() {
	if t != nil {
		t.Caller = true
	}
}

// UsedID notes that the run depends on the id or the secret of its transaction.
func (t *Tracker) UsedID() {
	if t != nil {
		t.Unique = true
	}
}

// UsedConfig notes that the run depends on the config Concerns, as of the given version.
func (t *Tracker) UsedConfig(version uint64) {
	if t != nil && (t.Config == nil || version < *t.Config) { // processors switch to a new version independently
		t.Config = new(version)
	}
}

// Worked notes the time that a worker has spent on the run.
func (t *Tracker) Worked(d time.Duration) {
	if t != nil {
		t.WorkNs += d.Nanoseconds()
	}
}

// readSetOf returns the read set of the attempt that ends with v. A call counts even if it has failed, because its instance
// may be created or changed so that it succeeds.
func readSetOf(v *rkcyv1.Visit) *rkcyv1.ReadSet {
	out := &rkcyv1.ReadSet{Caller: v.GetReads().GetCaller(), Unique: v.GetReads().GetUnique(), WorkNs: v.GetReads().GetWorkNs()}
	addRoleChecks(out, v)
	if !IsFollowed(v.GetTxn()) {
		return out
	}
	versions := make(map[uint64]uint64, len(v.GetSteps()))
	add := func(hash, version uint64) {
		// An instance that the caller may not see has version 0 in some calls, and two instances can have one hash.
		if other, ok := versions[hash]; ok && other != version {
			version = 0
		}
		versions[hash] = version
	}
	if noted := v.GetReads(); noted != nil && noted.Config != nil {
		out.Config = noted.Config
		add(ConfigHash, noted.GetConfig())
	}
	for _, s := range v.GetSteps() {
		add(InstanceHash(s.GetConcern(), s.GetKey()), s.GetResult().GetVersion())
		if !slices.Contains(out.Concerns, s.GetConcern()) {
			out.Concerns = append(out.Concerns, s.GetConcern())
		}
	}
	out.Instances = slices.Sorted(maps.Keys(versions))
	for _, hash := range out.Instances {
		out.Versions = append(out.Versions, versions[hash])
	}
	return out
}
