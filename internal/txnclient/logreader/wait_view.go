package logreader

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// WaitView holds the live waits of the state topics of one layout. These topics have a record for every timer, so
// reading them can take longer than a request may. A view therefore continues where its last read stopped, even if that
// read failed. It misses nothing if records are deleted in between, because a snapshot always follows them.
//
// It is safe for concurrent use.
type WaitView[T any] struct {
	layout  *Layout
	convert func(*Wait) *T

	// lock guards the fields below. Unlike a mutex, it lets a request stop waiting.
	lock    chan struct{}
	decoder *Decoder
	next    Offsets
	live    map[txn.ID][]liveWait[T]
}

// liveWait is a converted wait, and the location of its record.
type liveWait[T any] struct {
	at    waitLocation
	value *T
}

type waitLocation struct {
	WaitKey
	offset int64
}

// NewWaitView returns a view that holds the result of convert for each wait. The function returns nil to omit a wait.
func NewWaitView[T any](layout *Layout, convert func(*Wait) *T) *WaitView[T] {
	return &WaitView[T]{
		layout: layout, convert: convert, lock: make(chan struct{}, 1),
		decoder: NewDecoder(layout), next: Offsets{}, live: map[txn.ID][]liveWait[T]{},
	}
}

// Read catches up with the log, and returns the live waits in no particular order. The caller must not modify them. If
// concern or key is not empty, Read covers only the partitions of that Concern or key.
func (v *WaitView[T]) Read(ctx context.Context, r Reader, concern, key string) ([]*T, error) {
	tps := slices.DeleteFunc(v.layout.Partitions(KindState), func(tp logrecord.TopicPartition) bool {
		t := v.layout.Topic(tp.Topic)
		otherConcern := concern != "" && concern != t.Concern
		otherKey := key != "" && tp.Partition != t.Partitioner.Partition(key, t.Partitions)
		return otherConcern || otherKey
	})
	s, err := r.Since(ctx, tps, time.Time{})
	if err != nil {
		return nil, err
	}
	var found []*T
	err = v.catchUp(ctx, r, s, func() {
		for _, waits := range v.live {
			for _, w := range waits {
				if _, wanted := s.Until[w.at.TopicPartition]; wanted {
					found = append(found, w.value)
				}
			}
		}
	})
	return found, err
}

// WaitsOf returns the live waits of one transaction that the view does not omit. The view only locates their records,
// and r then reads from the first to the last of them in each partition.
//
// The view catches up from the log shared. Other requests wait meanwhile, so that log must not throttle the caller.
func (v *WaitView[T]) WaitsOf(ctx context.Context, r Reader, shared Log, id txn.ID) ([]*Wait, error) {
	s, err := r.Since(ctx, v.layout.Partitions(KindState), time.Time{})
	if err != nil {
		return nil, err
	}
	wanted, span := map[waitLocation]bool{}, Range{Offsets{}, Offsets{}}
	err = v.catchUp(ctx, Reader{Log: shared}, s, func() {
		for _, w := range v.live[id] { // in the order of their offsets, within each partition
			if _, begun := span.From[w.at.TopicPartition]; !begun {
				span.From[w.at.TopicPartition] = w.at.offset
			}
			span.Until[w.at.TopicPartition] = w.at.offset + 1
			wanted[w.at] = true
		}
	})
	if err != nil {
		return nil, err
	}
	t, decoder := &Transaction{ID: id}, NewDecoder(v.layout)
	err = r.Scan(ctx, span, func(in *logrecord.Record) error {
		if wanted[waitLocation{WaitKey{LocationOf(in).TopicPartition, string(in.Key)}, in.Offset}] {
			decoder.Decode(in, func(e *Entry) {
				if e.ID == id {
					t.Apply(e)
				}
			})
		}
		return nil
	})
	if err == nil && len(t.Waits) < len(wanted) { // a snapshot has just replaced a record
		return r.WaitsOf(ctx, id)
	}
	return slices.Collect(maps.Values(t.Waits)), err
}

// minRead is how long a view reads even if the request has ended. Otherwise, requests with short deadlines could keep
// taking the lock without making progress.
const minRead = time.Second

// catchUp reads the part of s that the view lacks, and then calls inspect, which may read v.live. The end of s is fixed
// before the wait for the lock, so that one read can satisfy many waiting requests.
func (v *WaitView[T]) catchUp(ctx context.Context, r Reader, s Range, inspect func()) error {
	select {
	case v.lock <- struct{}{}:
		defer func() { <-v.lock }()
	case <-ctx.Done():
		return txn.Errorf(errcode.Unavailable, "reading the log: %w", ctx.Err())
	}
	reading, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	grace := time.AfterFunc(minRead, func() { context.AfterFunc(ctx, cancel) }) // only then can ctx end the read
	defer grace.Stop()

	maps.Copy(s.From, v.next) // Scan skips the partitions for which s has no end
	for tp, end := range s.Until {
		if s.From[tp] < end {
			// Requests that have arrived meanwhile need later records, and would each open a consumer for them.
			until, err := r.Log.End(reading, slices.Collect(maps.Keys(s.Until)))
			if err != nil {
				return err
			}
			s.Until = until
			break
		}
	}
	err := r.Scan(reading, s, func(in *logrecord.Record) error {
		v.decoder.Decode(in, v.apply)
		v.next[LocationOf(in).TopicPartition] = in.Offset + 1
		return nil
	})
	if err == nil {
		inspect()
	}
	return err
}

func (v *WaitView[T]) apply(e *Entry) {
	waits := v.live[e.ID]
	if e.Released != nil {
		waits = slices.DeleteFunc(waits, func(w liveWait[T]) bool { return w.at.WaitKey == *e.Released })
	} else if w := v.convert(e.Wait); w != nil {
		waits = append(waits, liveWait[T]{waitLocation{e.Wait.Key, e.Offset}, w})
	}
	if len(waits) == 0 {
		delete(v.live, e.ID)
	} else {
		v.live[e.ID] = waits
	}
}
