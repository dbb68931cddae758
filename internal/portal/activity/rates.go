package activity

import (
	"time"
)

const (
	// bucket is the duration of one bucket, and buckets is the number of buckets in a ring.
	bucket  = 5 * time.Second
	buckets = 60
)

// ring is a circular buffer of event counts, one per time bucket. The round field holds the number
// of the bucket in each slot, so that stale counts can be recognized.
type ring struct {
	counts [buckets]uint32
	round  [buckets]int64
}

func (r *ring) add(at int64) {
	i := at % buckets
	if r.round[i] != at {
		if r.round[i] > at {
			return // older than the ring
		}
		r.round[i], r.counts[i] = at, 0
	}
	r.counts[i]++
}

// series returns the counts of consecutive buckets, starting at the given bucket number.
func (r *ring) series(from int64) []uint32 {
	out := make([]uint32, buckets)
	for n := range out {
		if at := from + int64(n); r.round[at%buckets] == at {
			out[n] = r.counts[at%buckets]
		}
	}
	return out
}

type rateKey struct {
	concern   string
	partition int32
}

type partitionRates struct{ processed, changes ring }

// rates holds the throughput counters for the last five minutes.
type rates struct {
	committed, refused ring
	partitions         map[rateKey]*partitionRates
}

func newRates() *rates { return &rates{partitions: map[rateKey]*partitionRates{}} }

// number returns the number of the bucket that contains the given time.
func number(at time.Time) int64 { return max(at.UnixMilli()/bucket.Milliseconds(), 0) }

func (r *rates) of(concern string, partition int32) *partitionRates {
	key := rateKey{concern, partition}
	if r.partitions[key] == nil {
		r.partitions[key] = &partitionRates{}
	}
	return r.partitions[key]
}

func (r *rates) processed(concern string, partition int32, at time.Time) {
	r.of(concern, partition).processed.add(number(at))
}

func (r *rates) change(concern string, partition int32, at time.Time) {
	r.of(concern, partition).changes.add(number(at))
}

func (r *rates) response(committed bool, at time.Time) {
	if committed {
		r.committed.add(number(at))
		return
	}
	r.refused.add(number(at))
}
