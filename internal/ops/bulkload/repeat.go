package bulkload

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file keeps a repeated load from bringing back deleted instances. The platform forgets their keys, so there are two
// other witnesses. The database knows the groups of keys in which something was deleted: a key outside them never was.
// The audit log knows what earlier loads have done with the rows of the same file. A row about which neither is sure is
// not created.

// Action is the action of a load in the audit log.
const Action = "load instances"

const (
	// lookupKeys is the number of keys in a query.
	lookupKeys = 5000
	// maxRanges limits the length of an outcome.
	maxRanges = 200
	// At most one in chanceFactor files of new keys is taken for a repeat because its keys share groups with deleted ones.
	chanceFactor = 100
)

// Database is the primary database.
type Database interface {
	Load(ctx context.Context, concern string, keys []string) (map[string]*rkcyv1.Instance, error)
	LoadDeleted(ctx context.Context, concern string) (logrecord.DeletedVersions, error)
}

// fate says whether any load has stored a row.
type fate = byte

const (
	unsure fate = iota
	stored
	left
)

// The forms of Subject and Outcome. The audit log keeps them, so later versions must read them too.
var (
	subjectForm = regexp.MustCompile(`^(\w+): (\d+) rows? with the keys #([0-9a-f]{16})$`)
	outcomeForm = regexp.MustCompile(`^[^;]*; rows left: ([^;]+); rows in doubt: ([^;]+)`)
)

// Subject identifies the file in the audit log by its keys, so that correcting other cells leaves it the same.
func (f *File) Subject() string {
	noun := "rows"
	if len(f.rows) == 1 {
		noun = "row"
	}
	return fmt.Sprintf("%s: %d %s with the keys #%016x", f.concern, len(f.rows), noun, f.digests()[len(f.rows)])
}

// digests returns the digest of the keys of the first n rows, for each n.
func (f *File) digests() []uint64 {
	hash, digests := xxhash.New(), make([]uint64, 1, len(f.rows)+1)
	for _, r := range f.rows {
		_, _ = hash.WriteString(r.key) // it never fails
		_, _ = hash.WriteString("\x00")
		digests = append(digests, hash.Sum64())
	}
	return digests
}

// Outcome describes the result of Run for the audit log, from which the next load of the file continues.
func (l *Load) Outcome() string {
	remaining, doubtful := ranges(l.fates, left), ranges(l.fates, unsure)
	if len(remaining)+len(doubtful) > maxRanges {
		return l.counts.String()
	}
	list := func(ranges []string) string {
		if len(ranges) == 0 {
			return "none"
		}
		return strings.Join(ranges, ",")
	}
	return fmt.Sprintf("%s; rows left: %s; rows in doubt: %s", l.counts, list(remaining), list(doubtful))
}

// ranges lists the rows with a fate, counted from 1.
func ranges(fates []fate, of fate) (list []string) {
	for i := 0; i < len(fates); i++ {
		first := i
		for i < len(fates) && fates[i] == of {
			i++
		}
		if i > first {
			list = append(list, fmt.Sprintf("%d-%d", first+1, i))
		}
	}
	return list
}

// mark is the inverse of ranges.
func mark(fates []fate, list string, as fate) {
	for span := range strings.SplitSeq(list, ",") {
		var first, last int
		_, _ = fmt.Sscanf(span, "%d-%d", &first, &last) // "none" leaves the range empty
		for i := max(first, 1); i <= min(last, len(fates)); i++ {
			fates[i-1] = as
		}
	}
}

// history is what the audit log says about a file.
type history struct {
	fates []fate
	// loaded is true if the Concern has had a load, and repeated if that was one of this file, or of its first rows.
	loaded, repeated bool
}

// historyIn replays the loads in the audit log. Any of them may have stored a row that a later one did not have.
func (f *File) historyIn(audit []*rkcyv1.Operation) history {
	h := history{fates: bytes.Repeat([]fate{left}, len(f.rows))}
	digests := f.digests()
	for _, op := range audit {
		if op.GetAction() != Action || !strings.HasPrefix(op.GetSubject(), f.concern+": ") {
			continue
		}
		h.loaded = true
		n := commonRows(op.GetSubject(), digests)
		h.repeated = h.repeated || n > 0
		outcome := outcomeForm.FindStringSubmatch(op.GetOutcome())
		switch {
		case n == 0: // another file, which may have had any of the rows
			doubt(h.fates)
		case outcome == nil: // a killed load
			doubt(h.fates[:n])
		default:
			copy(h.fates, bytes.Repeat([]fate{stored}, n))
			mark(h.fates[:n], outcome[1], left)
			mark(h.fates[:n], outcome[2], unsure)
		}
	}
	if !h.loaded { // the entries may have expired
		doubt(h.fates)
	}
	return h
}

// commonRows returns the number of rows in the file of an earlier load, if the file with the given digests begins with
// all of them, and otherwise 0.
func commonRows(subject string, digests []uint64) int {
	parts := subjectForm.FindStringSubmatch(subject)
	if parts == nil {
		return 0
	}
	n, _ := strconv.Atoi(parts[2])
	if n >= len(digests) || fmt.Sprintf("%016x", digests[n]) != parts[3] {
		return 0
	}
	return n
}

// doubt makes the rows that were left unsure.
func doubt(fates []fate) {
	copy(fates, bytes.ReplaceAll(fates, []fate{left}, []fate{unsure}))
}

// Prepare decides which rows Run creates. audit is the audit log, oldest first. Unless Resume is set, Prepare returns an
// error if there is a row that Run would not create.
func (l *Load) Prepare(ctx context.Context, audit []*rkcyv1.Operation) error {
	rows := l.File.rows
	exists, deleted, err := l.lookUp(ctx)
	if err != nil {
		return err
	}
	mayBeDeleted := func(i int) bool { return !exists[i] && deleted[logrecord.GroupOf(rows[i].key)] > 0 }
	suspects := 0
	for i := range rows {
		if mayBeDeleted(i) {
			suspects++
		}
	}
	h := l.File.historyIn(audit)
	// This is an edited file whose rows were deleted, unless so much was deleted that most keys are suspects.
	mostlyDeleted := h.loaded && suspects > len(rows)/2 && len(deleted) < math.MaxUint16/4
	// Far more suspects than chance explains need no audit log, whose entries expire.
	unlikely := float64(suspects) > chanceFactor*float64(len(rows))*float64(len(deleted))/(math.MaxUint16+1)
	isRepeat := h.repeated || h.loaded && l.Resume || mostlyDeleted || unlikely || slices.Contains(exists, true)

	l.fates = h.fates
	for i, r := range rows {
		var obstacle string
		switch {
		case exists[i]:
			l.fates[i] = stored
			obstacle = "exists already; pass --resume to skip such rows"
		case l.Recreate || !isRepeat || !mayBeDeleted(i) || l.fates[i] == left:
			l.fates[i] = left
			continue
		case l.fates[i] == stored:
			obstacle = "has been deleted since an earlier load; pass --resume to skip such rows, or --recreate to create them again"
		default:
			obstacle = mayBeDeletedText
		}
		if !l.Resume {
			return txn.Errorf(errcode.FailedPrecondition, "nothing was loaded, because of line %d: %q %s", r.line, r.key, obstacle)
		}
		switch {
		case exists[i]:
			l.counts.Skipped++
		case l.fates[i] == stored:
			l.counts.Skipped++
			l.counts.Deleted++
		default:
			l.withhold(r)
		}
	}
	return nil
}

const mayBeDeletedText = "may have been deleted since an earlier load; remove the rows that must stay deleted, and pass --recreate"

// withhold fails a row whose past is unknown. Skipping it could leave a load incomplete without a word.
func (l *Load) withhold(r row) {
	l.counts.Failed++
	if l.counts.Failed <= maxFailures {
		l.Bad(r.line, fmt.Errorf("%q %s", r.key, mayBeDeletedText))
	}
}

// lookUp returns which rows exist, and then the deletions, so that those explain every row that has vanished.
func (l *Load) lookUp(ctx context.Context) (exists []bool, deleted logrecord.DeletedVersions, _ error) {
	if err := l.retry(ctx, l.Await); err != nil {
		return nil, nil, err
	}
	keys := make([]string, 0, lookupKeys)
	for rows := range slices.Chunk(l.File.rows, lookupKeys) {
		keys = keys[:0]
		for _, r := range rows {
			keys = append(keys, r.key)
		}
		var found map[string]*rkcyv1.Instance
		err := l.retry(ctx, func(ctx context.Context) (err error) {
			found, err = l.Database.Load(ctx, l.File.concern, keys)
			return err
		})
		if err != nil {
			return nil, nil, err
		}
		for _, key := range keys {
			exists = append(exists, found[key].GetVersion() > 0)
		}
	}
	err := l.retry(ctx, func(ctx context.Context) (err error) {
		deleted, err = l.Database.LoadDeleted(ctx, l.File.concern)
		return err
	})
	return exists, deleted, err
}
