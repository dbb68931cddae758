package writer

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
)

// Status is a snapshot of a writer's progress and failures, as they affect one Concern.
type Status struct {
	// Batches is the number of successful updates that included the Concern, and Changes the number
	// of its changes that they covered.
	Batches, Changes uint64
	// Failing describes the current failures of the target, of the log and of rows. It is empty if
	// there are none.
	Failing string
	// Outage is the error with which the target currently cannot be written, or nil.
	Outage error
	// Stopped is the part of Failing that describes why the writer cannot follow the log.
	Stopped string
	// Rejected is the number of instances whose rows the target has rejected.
	Rejected int
	// BackfillFailing is set while the existing rows cannot be indexed.
	BackfillFailing bool
	// Oldest is the log timestamp of the oldest change that has been read but not written, or zero
	// if there is none.
	Oldest time.Time
	// WriteSpacing is the time that flow control currently puts between an edge's writes.
	WriteSpacing time.Duration
}

// statusBoard holds the status of a writer for other goroutines.
type statusBoard struct {
	mu sync.Mutex
	// counts holds Batches and Changes, by Concern.
	counts map[string]Status
	// oldest holds Status.Oldest, by Concern.
	oldest map[string]time.Time
	// outage and stopped are the current failures of the target and of the log, if any.
	outage  backoff
	stopped string
	// values is the current failure to backfill an index, or "".
	values   string
	rejected []storageapi.RejectedRow
}

// Status returns the writer's current status for a Concern. It is safe for concurrent use.
func (w *Writer) Status(concern string) Status {
	b := &w.status
	b.mu.Lock()
	defer b.mu.Unlock()
	s := b.counts[concern]
	s.Outage, s.Stopped, s.Oldest = b.outage.err, b.stopped, b.oldest[concern]
	s.BackfillFailing = b.values != ""
	s.WriteSpacing = w.flow.currentSpacing()
	reasons := []string{b.outage.reason, b.stopped, b.values}
	if rows := slices.DeleteFunc(slices.Clone(b.rejected),
		func(r storageapi.RejectedRow) bool { return r.Concern != concern }); len(rows) > 0 {
		s.Rejected = len(rows)
		reasons = append(reasons, fmt.Sprintf("%d instances of %s have rejected rows, for example %q: %s",
			len(rows), concern, rows[0].Key, rows[0].Reason))
	}
	s.Failing = strings.Join(slices.DeleteFunc(reasons, func(r string) bool { return r == "" }), "; ")
	return s
}

// count adds a successful update to each Concern's Batches and Changes.
func (b *statusBoard) count(changes map[string]uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for concern, n := range changes {
		s := b.counts[concern]
		s.Batches, s.Changes = s.Batches+1, s.Changes+n
		b.counts[concern] = s
	}
}

// publish copies the writer's current failures, and the timestamp of each Concern's oldest unwritten change, to
// w.status, where Writer.Status reads them from other goroutines.
func (w *Writer) publish() {
	stopped := w.blockage.reason
	var oldest map[string]time.Time
	if s := w.session; s != nil {
		oldest = s.backlog.oldest()
		obstacle := s.obstacle() // even if it is not shown, because it keeps the session's clock
		if stopped == "" {
			stopped = obstacle
		}
	}
	b := &w.status
	b.mu.Lock()
	defer b.mu.Unlock()
	b.outage, b.stopped, b.oldest = w.outage, stopped, oldest
}

// backoff tracks a series of consecutive failures, and schedules the next attempt.
type backoff struct {
	err    error
	reason string
	pauses supervise.Backoff
	until  time.Time
	logged string
}

// ok reports whether the last attempt succeeded.
func (s *backoff) ok() bool { return s.reason == "" }

// due reports whether it is time for the next attempt.
func (s *backoff) due() bool { return s.reason == "" || !time.Now().Before(s.until) }

// fail records a failure. It reports whether the error differs from the previous one, and so should
// be logged.
func (s *backoff) fail(longest time.Duration, err error) (changed bool) {
	s.err, s.reason = err, err.Error()
	s.pauses.Min, s.pauses.Max = 50*time.Millisecond, longest
	pause := s.pauses.Next()
	s.until = time.Now().Add(pause/2 + rand.N(pause/2+1)) //nolint:gosec // jitter needs no secure randomness
	same := digits.ReplaceAllString(s.reason, "#")
	changed = same != s.logged
	s.logged = same
	return changed
}

// digits matches numbers, such as ports and process IDs, that vary between otherwise equal errors.
var digits = regexp.MustCompile(`[0-9]+`)
