package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	defaultPassBytes = 128 << 20
	// maxRecordedKeys limits the number of keys in a Mismatch.
	maxRecordedKeys = 20
)

// Config configures a Verifier. All fields are required, except where a default is given.
type Config struct {
	Log kafka.Config
	// Published is the published configuration.
	Published *rkcyv1.PlatformConfig
	// Mappings lists the mappings of all Concerns.
	Mappings []rkcyimpl.Mapping
	// References lists the references of each Concern, by its name. It may be nil.
	References map[string][]rkcyimpl.Reference
	// Targets holds the storage targets, by name.
	Targets map[string]*pg.Target
	// Primary is the name of the primary target.
	Primary string
	// Client sends requests to the processors. It must be receiving responses.
	Client *txnsubmit.Client
	// Author is the operator's name for the audit log.
	Author string
	// PassBytes is the size of the rows that are compared in one snapshot. Memory use is a small multiple
	// of it. The default is 128 MiB.
	PassBytes int64
}

// Verifier compares and repairs the instances of a platform. It is not safe for concurrent use.
type Verifier struct {
	cfg Config
	log logReader
}

// New returns a Verifier, which the caller must close.
func New(cfg Config) (*Verifier, error) {
	cfg.PassBytes = cmp.Or(cfg.PassBytes, defaultPassBytes)
	reader, err := kafka.NewReader(cfg.Log)
	if err != nil {
		return nil, err
	}
	admin, err := kafka.NewAdmin(cfg.Log)
	if err != nil {
		reader.Close()
		return nil, err
	}
	return &Verifier{cfg: cfg, log: logReader{admin: admin, reader: reader, names: topology.NewNames(cfg.Published)}}, nil
}

// Close closes the connections to the brokers.
func (v *Verifier) Close() {
	v.log.reader.Close()
	v.log.admin.Close()
}

// Values of Difference.Kind.
const (
	// KindEdited is a row whose value or version differs from the log.
	KindEdited = "edited"
	// KindDeleted is an instance that exists according to the log, but has no row.
	KindDeleted = "deleted"
	// KindInserted is a row whose instance does not exist according to the log.
	KindInserted = "inserted"
	// KindUnreadable is a row that cannot be decoded.
	KindUnreadable = "unreadable"
	// KindCached is a cached instance that differs from the log.
	KindCached = "cached"
	// KindUncertain is a row that differs from the cached instance when the log lacks the last change,
	// so it is unknown which of the two is correct.
	KindUncertain = "uncertain"
	// KindUnresolved is an instance that differed in an earlier run and cannot be rechecked, because
	// its last change is no longer in the log.
	KindUnresolved = "unresolved"
)

// Difference describes a row or a cached instance that is wrong.
type Difference struct {
	Concern, Key, Target string
	Kind                 string
	// Expected and Found are the two states. They are nil or have version 0 for an absent instance. For
	// KindUncertain, Expected is the cached state.
	Expected, Found *rkcyv1.Instance
	// Err is the cause of KindUnreadable.
	Err error
}

// Summary counts the instances of a Concern in one storage target.
type Summary struct {
	Concern, Target string
	// Checked is the number of instances that were compared with the log.
	Checked int64
	// Unchecked is the number of rows whose last change is not in the log.
	Unchecked int64
	// Cached is the number of instances that were also compared with a processor's cache.
	Cached int64
	// Different is the number of instances with at least one Difference.
	Different int64
	// Carried is the number of differing instances that are carried over from an earlier run, in addition to
	// Different. A run records at most maxRecordedKeys keys and only counts the rest. If the log has gaps, a later
	// run cannot tell whether those instances have been repaired or their last changes have expired, so it keeps
	// counting them until Request.Acknowledge is set.
	Carried int64
}

// Request selects the instances to verify.
type Request struct {
	// Concerns and Targets name the Concerns and storage targets to verify. Each Concern must have a
	// mapping, and each target must be in Config.Targets.
	Concerns, Targets []string
	// Acknowledge, if not empty, drops the differences that would be carried over from earlier runs; see
	// Summary.Carried. Its value is the operator's reason, which is written to the audit log.
	Acknowledge string
	// Found receives each difference.
	Found func(Difference)
	// Checked receives the result for each index and reference of the Concerns.
	Checked func(Constraint)
	// Progress receives the completed fraction of the work. It is called frequently, so it must be
	// cheap.
	Progress func(done float64)
}

// Verify compares each Concern in each target with the log, and in the primary target also with the
// caches. It compares their indexes and references with the rows. It records differences in the platform topic, where they
// replace the results of earlier runs.
//
// After an error, it continues with the next target. The summaries cover only the completed comparisons.
func (v *Verifier) Verify(ctx context.Context, r Request) (summaries []Summary, err error) {
	state, err := v.readState(ctx)
	if err != nil {
		return nil, err
	}
	var errs []error
	var mismatches []*rkcyv1.Mismatch
	for i, target := range r.Targets {
		for j, concern := range r.Concerns {
			if tableOf(v.cfg.Mappings, concern).InsertOnly { // its rows cannot be matched with their changes
				continue
			}
			earlier := earlierResult(state, &rkcyv1.Mismatch{Concern: concern, Target: target})
			t := &tally{summary: Summary{Concern: concern, Target: target}, earlier: earlier.GetKeys(), found: r.Found}
			err := v.verifyTable(ctx, t, func(done float64) {
				r.Progress((float64(i*len(r.Concerns)+j) + done) / float64(len(r.Targets)*len(r.Concerns)))
			})
			// The earlier run has only counted some differences. Unless this one could check every instance, it cannot
			// tell that those are gone; see Summary.Carried.
			incomplete := err != nil || t.gaps && r.Acknowledge == ""
			if incomplete {
				unnamed := earlier.GetCount() - int64(len(earlier.GetKeys()))
				t.summary.Carried = max(int64(len(t.keys))+unnamed-t.summary.Different, 0)
			}
			// Record a failed comparison only if it found more differences than the earlier run, so
			// that it cannot hide any. Record a comparison without differences only if it clears an
			// earlier result, so that routine runs do not fill the audit log.
			replacesEarlier := err == nil && earlier != nil
			if t.summary.Different > earlier.GetCount() || replacesEarlier {
				mismatches = append(mismatches, &rkcyv1.Mismatch{
					Concern: concern, Target: target, Count: t.summary.Different + t.summary.Carried, Keys: t.keys,
				})
			}
			if err != nil {
				errs = append(errs, fmt.Errorf("%s in storage target %s: %w", concern, target, err))
				break
			}
			summaries = append(summaries, t.summary)
		}
		found, err := v.verifyConstraints(ctx, r, target)
		mismatches, errs = append(mismatches, found...), append(errs, err)
	}
	if len(mismatches) > 0 {
		var counts []string
		for _, m := range mismatches {
			counts = append(counts, fmt.Sprintf("%d of %s in %s", m.GetCount(), cmp.Or(m.GetIndex(), m.GetConcern()), m.GetTarget()))
		}
		op := v.operation("verify", strings.Join(r.Concerns, ", "), r.Acknowledge)
		op.Mismatches, op.Outcome = mismatches, "instances that differ: "+strings.Join(counts, ", ")
		errs = append(errs, v.record(ctx, op))
	}
	return summaries, errors.Join(errs...)
}

// earlierResult returns the recorded differences of the same comparison as m, or nil.
func earlierResult(state *registry.State, m *rkcyv1.Mismatch) *rkcyv1.Mismatch {
	for _, old := range state.Mismatches {
		if registry.SameSubject(old, m) {
			return old
		}
	}
	return nil
}

// tally accumulates the results for one Concern in one target.
type tally struct {
	summary Summary
	// keys lists the first instances that differ.
	keys []string
	// earlier lists the keys that the previous run has recorded.
	earlier []string
	// gaps is true if the log may lack the last change of some instance.
	gaps  bool
	found func(Difference)
}

func (t *tally) add(o *observation, differences []Difference) {
	s := &t.summary
	switch {
	case o.known && (o.logged.GetVersion() > 0 || o.row.GetVersion() > 0 || o.unreadable != nil):
		s.Checked++
	case !o.known && o.row.GetVersion() > 0:
		s.Unchecked++
	}
	if o.cached.GetVersion() > 0 {
		s.Cached++
	}
	// Retention must not clear a difference: without its last change, a wrong row would look like any unchecked one.
	if !o.known && len(differences) == 0 && slices.Contains(t.earlier, o.key) {
		differences = []Difference{{Concern: s.Concern, Key: o.key, Target: s.Target, Kind: KindUnresolved, Found: o.row}}
	}
	if len(differences) == 0 {
		return
	}
	s.Different++
	// A row that another program has written may have a key that no request, and so no repair, could name.
	if len(t.keys) < maxRecordedKeys && txnlimit.CheckKey(o.key) == nil {
		t.keys = append(t.keys, o.key)
	}
	for _, d := range differences {
		t.found(d)
	}
}

// verifyTable runs all passes over the Concern and target of t.
func (v *Verifier) verifyTable(ctx context.Context, t *tally, progress func(float64)) error {
	name, target := t.summary.Concern, t.summary.Target
	concern, err := topology.ConcernOf(v.cfg.Published, name)
	if err != nil {
		return err
	}
	var size int64
	if err := pg.ReadSnapshot(ctx, v.cfg.Targets[target], name, func(s *pg.Snapshot) (err error) {
		_, size, err = s.Size(ctx)
		return err
	}); err != nil {
		return err
	}
	count := passCount(size/v.cfg.PassBytes+1, concern.GetPartitions())
	for i := range count {
		p := &pass{
			Verifier: v, concern: concern, table: tableOf(v.cfg.Mappings, name), target: target, of: selection{index: i, count: count},
			also: t.earlier, progress: func(done float64) { progress((float64(i) + done) / float64(count)) },
		}
		p.observe = func(o *observation) { t.add(o, p.differences(o)) }
		if err := p.run(ctx); err != nil {
			return err
		}
		t.gaps = t.gaps || p.cut.hasGaps()
	}
	return nil
}

// passCount rounds a number of passes up to a divisor or multiple of the number of partitions, so that
// each pass reads as few partitions as possible.
func passCount(least int64, partitions int32) int32 {
	n := int32(min(least, 1<<20))
	for n%partitions != 0 && partitions%n != 0 {
		n++
	}
	return n
}

// operation returns a new entry for the audit log.
func (v *Verifier) operation(action, subject, reason string) *rkcyv1.Operation {
	return &rkcyv1.Operation{
		Id: uuid.NewString(), TimeMs: time.Now().UnixMilli(), Author: v.cfg.Author, Action: action,
		Subject: subject, Reason: reason,
	}
}

// record appends an operation to the platform topic, even if ctx is done.
func (v *Verifier) record(ctx context.Context, op *rkcyv1.Operation) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stallTimeout)
	defer cancel()
	if _, err := registry.Announce(ctx, v.cfg.Log, v.log.names, op); err != nil {
		return fmt.Errorf("audit: %w", err)
	}
	return nil
}
