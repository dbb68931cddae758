package trigger

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// idleMetadata begins the metadata of a position after which no record is in progress.
const idleMetadata = "idle"

// partition is the state of a started partition of a source.
type partition struct {
	ctx  context.Context //nolint:containedctx // canceled when the partition is revoked
	stop context.CancelFunc
	// from is the offset at which the consumer started to read.
	from int64
	// next is the offset of the next record to process.
	next int64
	// jobs holds the records that have been read but whose offsets are not committed yet, in order; see dropFinished.
	jobs []*job
	// These two fields describe the records that a previous owner may already have submitted: the
	// offset at which those records end, and the earliest time at which any of them was submitted.
	until        int64
	firstAttempt time.Time
	// topicID is the id of the topic to which the offsets refer, or empty if it is unknown.
	topicID string
	// last identifies the last completed record before jobs. Its offset is -1 if there is none.
	last      fingerprint
	committed kafka.Position
}

// job is a record whose offset has not been committed yet.
type job struct {
	logrecord.Record
	partition    *partition
	firstAttempt time.Time
	done         bool
}

// fingerprint distinguishes a record from another one that has replaced it at the same offset.
type fingerprint struct {
	offset   int64
	checksum uint32
}

func fingerprintOf(r logrecord.Record) fingerprint {
	sum := crc32.ChecksumIEEE(binary.AppendVarint(nil, quantity.FloorUnixMs(r.Time)))
	sum = crc32.Update(sum, crc32.IEEETable, r.Key)
	return fingerprint{r.Offset, crc32.Update(sum, crc32.IEEETable, r.Value)}
}

// newPartition returns the state that a committed position describes. It is the inverse of position.
func newPartition(at kafka.Position) *partition {
	p := &partition{committed: at, next: at.Offset, last: fingerprint{offset: -1}}
	progress, log, _ := strings.Cut(at.Metadata, ";")
	var firstAttemptMs int64
	if _, err := fmt.Sscan(progress, &p.until, &firstAttemptMs); err == nil {
		p.firstAttempt = time.UnixMilli(firstAttemptMs)
	}
	// The values are missing if the offset was reset, and the id if the brokers do not support topic ids.
	_, _ = fmt.Sscan(log, &p.last.offset, &p.last.checksum, &p.topicID)
	return p
}

// dropFinished forgets the finished jobs that position does not need. A record can be retried for hours while those with
// other keys go on, so it also keeps only the last of each series of finished jobs behind an unfinished one.
func (p *partition) dropFinished() {
	kept := p.jobs[:0]
	for _, t := range p.jobs {
		switch last := len(kept) - 1; {
		case t.done && last < 0:
			p.last = fingerprintOf(t.Record)
		case t.done && kept[last].done:
			if kept[last].firstAttempt.Before(t.firstAttempt) { // the next owner would submit the whole series again
				t.firstAttempt = kept[last].firstAttempt
			}
			kept[last] = t
		default:
			kept = append(kept, t)
		}
	}
	clear(p.jobs[len(kept):])
	p.jobs = kept
}

// position returns the position to commit, at which the next owner must start. The metadata is never empty,
// unlike that of an offset that an external tool has reset, and has two parts. If records after the position may
// already have been submitted, the first part holds the offset at which they end and the time of the earliest
// attempt. The second part identifies the log.
func (p *partition) position() kafka.Position {
	at, firstAttempt := kafka.Position{Offset: p.next, Metadata: idleMetadata}, time.Time{}
	if len(p.jobs) > 0 {
		at.Offset, firstAttempt = p.jobs[0].Offset, p.jobs[0].firstAttempt
	}
	for _, t := range p.jobs {
		if t.firstAttempt.Before(firstAttempt) {
			firstAttempt = t.firstAttempt
		}
	}
	if p.next < p.until { // some of the previous owner's records have not been read again yet
		firstAttempt = p.firstAttempt
	}
	if !firstAttempt.IsZero() {
		at.Metadata = fmt.Sprintf("%d %d", max(p.next, p.until), quantity.FloorUnixMs(firstAttempt))
	}
	at.Metadata += fmt.Sprintf(";%d %d %s", p.last.offset, p.last.checksum, p.topicID)
	return at
}

// contradicts reports whether a fetched record proves that the log was rewritten. From the last completed record
// up to the oldest unfinished one, the log had no other record, and compaction can only remove records.
func (p *partition) contradicts(r logrecord.Record) bool {
	unfinished := p.next
	if len(p.jobs) > 0 {
		unfinished = p.jobs[0].Offset
	}
	return p.last.offset >= 0 && p.last.offset <= r.Offset && r.Offset < unfinished && fingerprintOf(r) != p.last
}
