package engine

import (
	"fmt"
	"maps"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// inbound deduplicates the records that a process partition receives. It never consults a clock, so
// it stays correct after an outage of any length. See
// docs/design/messages.md#sequence-numbers.
//
// Messages from another partition form an ordered stream. There is one stream per sending
// partition, and it is kept forever.
//
// Requests from an edge or a redrive are accepted once, in any order. Edges come and go, so the
// state kept for them is bounded. Evicting state raises a floor: the highest edge id or request
// number that has been forgotten. A request at or below a floor may or may not be a duplicate, so
// it is dead-lettered instead of being run or dropped.
type inbound struct {
	streams  map[uint64]*stream     // by writer
	requests map[uint64]*requestSet // by writer
	// last is the element of requests that was used last, for lastWriter. Requests come in runs from one edge.
	last       *requestSet
	lastWriter uint64
	// evicted is the highest id of an evicted edge.
	evicted uint64
	// dirty lists the ids of the writers whose state changed since the last flush. The id 0 is not a writer:
	// it means that the field inbound.evicted changed.
	dirty []uint64
}

// stream tracks how many of the messages from one sending partition have been accepted.
type stream struct {
	sequence logrecord.Sequence
	// highest is the highest sequence number that has arrived. If it is above the last accepted
	// number, the stream has a gap.
	highest uint64
	// queued is the number of the last relayed record that the dispatcher has queued. It is not persisted.
	queued uint64
}

// requestSet holds the sequence numbers of the requests that were accepted from one writer.
type requestSet struct {
	numbers order.Set
	// floor is the highest sequence number that has been evicted from the set.
	floor uint64
}

// Limits on the memory of an inbound: the number of edges that it tracks, and the number of ranges
// of sequence numbers per edge.
const (
	maxEdges  = 4096
	maxRanges = 4096
)

// verdict is the result of receiving a record.
type verdict int

const (
	accepted  verdict = iota
	duplicate         // accepted before
	early             // follows a gap; its writer sends it again after the missing message
	uncertain         // at or below a floor
)

// gap describes messages that have not been accepted although a later one has arrived.
type gap struct {
	writer uint64
	// last is the number of the last accepted message.
	last uint64
	// highest is the highest number that has arrived.
	highest uint64
}

func (g *gap) String() string {
	epoch, to := logrecord.SplitSequenceNumber(g.highest)
	// If no message of this epoch was accepted, the gap starts at its first.
	_, from := logrecord.SplitSequenceNumber(max(g.last, logrecord.SequenceNumber(epoch, 0)))
	return fmt.Sprintf("messages %d to %d of epoch %d", from+1, to, epoch)
}

func newInbound() *inbound {
	return &inbound{streams: map[uint64]*stream{}, requests: map[uint64]*requestSet{}}
}

func isNumbered(r *logrecord.Record) bool {
	return r.Sequence != 0 && r.Writer != 0 && !failpoint.Off(failpoint.MessageSequence)
}

// isDuplicate reports whether r was accepted before.
func (in *inbound) isDuplicate(r *logrecord.Record) bool {
	if !isNumbered(r) {
		return false
	}
	if writerid.SendsRequests(r.Writer) {
		set := in.findRequests(r.Writer)
		return set != nil && set.numbers.Has(r.Sequence)
	}
	s := in.streams[r.Writer]
	return s != nil && s.sequence.IsDuplicate(r)
}

// receive decides whether r is to be processed. If r starts a new epoch of a stream that has a
// gap, the missing messages will never arrive, and receive also returns that gap.
func (in *inbound) receive(r *logrecord.Record, edgeLimit, rangeLimit int) (v verdict, lost *gap) {
	switch {
	case !isNumbered(r): // such a record cannot be deduplicated, so its sender must tolerate repeats
		return accepted, nil
	case writerid.SendsRequests(r.Writer):
		return in.receiveRequest(r, edgeLimit, rangeLimit), nil
	}
	s := in.stream(r.Writer)
	if s.sequence.IsDuplicate(r) {
		return duplicate, nil
	}
	in.markDirty(r.Writer) // even an early message changes highest, which the next owner needs in order to know of the gap
	epoch, _ := logrecord.SplitSequenceNumber(r.Sequence)
	previous, _ := logrecord.SplitSequenceNumber(s.highest)
	// A new owner sends its predecessor's messages again before its own. A gap that is still open is therefore final,
	// and the stream would wait for it forever.
	if epoch > previous && s.hasGap() {
		lost = &gap{r.Writer, s.sequence.Last(), s.highest}
		s.sequence.Begin(logrecord.SequenceNumber(epoch, 0))
	}
	s.highest = max(s.highest, r.Sequence)
	isNext := s.sequence.Take(r)
	if !isNext {
		return early, lost
	}
	return accepted, lost
}

func (s *stream) hasGap() bool { return s.highest > s.sequence.Last() }

func (in *inbound) stream(writer uint64) *stream {
	s := in.streams[writer]
	if s == nil {
		s = &stream{}
		s.sequence.Begin(0)
		in.streams[writer] = s
	}
	return s
}

// gaps returns the open gaps, ordered by writer.
func (in *inbound) gaps() (gaps []*gap) {
	for _, writer := range slices.Sorted(maps.Keys(in.streams)) {
		if s := in.streams[writer]; s.hasGap() {
			gaps = append(gaps, &gap{writer, s.sequence.Last(), s.highest})
		}
	}
	return gaps
}

func (in *inbound) receiveRequest(r *logrecord.Record, edgeLimit, rangeLimit int) verdict {
	set := in.findRequests(r.Writer)
	if set == nil {
		if in.mayHaveEvicted(r.Writer) { // its set may have had this number
			return uncertain
		}
		in.evictEdges(edgeLimit - 1)
		set = in.requestSet(r.Writer)
	}
	switch {
	case set.numbers.Has(r.Sequence):
		return duplicate
	case r.Sequence <= set.floor: // the number may have been in a range that was trimmed
		return uncertain
	}
	set.numbers.Add(r.Sequence)
	// Only edges are trimmed. A redrive must be recognized however late it is repeated.
	if writerid.IsEdge(r.Writer) {
		set.floor = max(set.floor, set.numbers.Trim(rangeLimit))
	}
	in.markDirty(r.Writer)
	return accepted
}

// findRequests returns in.requests[writer].
func (in *inbound) findRequests(writer uint64) *requestSet {
	if in.last == nil || in.lastWriter != writer {
		in.last, in.lastWriter = in.requests[writer], writer
	}
	return in.last
}

func (in *inbound) mayHaveEvicted(writer uint64) bool {
	// Edge ids begin with a timestamp, and the lowest are evicted first. A higher one without a set is therefore new.
	return writerid.IsEdge(writer) && writer <= in.evicted && in.requests[writer] == nil
}

func (in *inbound) requestSet(writer uint64) *requestSet {
	if in.requests[writer] == nil {
		in.requests[writer] = &requestSet{}
	}
	return in.requests[writer]
}

// evictEdges removes the edges with the lowest ids until at most limit are left.
func (in *inbound) evictEdges(limit int) {
	if len(in.requests) <= limit {
		return
	}
	edges := slices.DeleteFunc(slices.Sorted(maps.Keys(in.requests)), func(writer uint64) bool { return !writerid.IsEdge(writer) })
	for _, writer := range edges[:max(len(edges)-limit, 0)] {
		delete(in.requests, writer)
		in.last = nil
		in.evicted = max(in.evicted, writer)
		in.markDirty(writer)
		in.markDirty(0)
	}
}

// inheritRequests merges in the request numbers that another partition has accepted. If either
// partition may have evicted an edge, the result treats that edge as evicted, because the remaining
// numbers for it may be incomplete.
func (in *inbound) inheritRequests(from *inbound) {
	maps.DeleteFunc(in.requests, func(writer uint64, _ *requestSet) bool { return from.mayHaveEvicted(writer) })
	in.last = nil
	for _, writer := range slices.Sorted(maps.Keys(from.requests)) {
		if !in.mayHaveEvicted(writer) {
			in.restore(from.record(writer))
			in.markDirty(writer)
		}
	}
	in.evicted = max(in.evicted, from.evicted)
	in.markDirty(0)
}

func (in *inbound) markDirty(writer uint64) {
	// A partition that only answers position requests is not flushed, so repeats would pile up.
	if !slices.Contains(in.dirty, writer) {
		in.dirty = append(in.dirty, writer)
	}
}

// flush calls the set callback for each state record that changed since the last flush. A nil
// record is a deletion.
func (in *inbound) flush(set func(key string, record *rkcyv1.StateRecord)) {
	slices.Sort(in.dirty)
	for _, writer := range in.dirty {
		var record *rkcyv1.StateRecord
		if r := in.record(writer); r != nil {
			record = &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Received{Received: r}}
		}
		set(statelog.NumberKey(statelog.KindReceived, writer), record)
	}
	in.dirty = in.dirty[:0]
}

// record returns the state of a writer, or nil if it has none.
func (in *inbound) record(writer uint64) *rkcyv1.Received {
	if s := in.streams[writer]; s != nil {
		return &rkcyv1.Received{
			Writer: writer,
			Kind:   &rkcyv1.Received_Stream{Stream: &rkcyv1.MessageStream{Last: s.sequence.Last(), Highest: s.highest}},
		}
	}
	if set := in.requests[writer]; set != nil {
		return &rkcyv1.Received{
			Writer: writer,
			Kind:   &rkcyv1.Received_Requests{Requests: &rkcyv1.RequestSet{Ranges: set.numbers.Encode(), Floor: set.floor}},
		}
	}
	if writer == 0 && in.evicted != 0 { // see dirty
		return &rkcyv1.Received{Writer: in.evicted, Kind: &rkcyv1.Received_Evicted{Evicted: true}}
	}
	return nil
}

// restore applies a state record.
func (in *inbound) restore(r *rkcyv1.Received) {
	switch k := r.GetKind().(type) {
	case *rkcyv1.Received_Stream:
		s := in.stream(r.GetWriter())
		s.sequence.Begin(k.Stream.GetLast())
		s.highest = k.Stream.GetHighest()
	case *rkcyv1.Received_Requests:
		set := in.requestSet(r.GetWriter())
		set.numbers.Merge(k.Requests.GetRanges())
		set.floor = max(set.floor, k.Requests.GetFloor())
	case *rkcyv1.Received_Evicted:
		in.evicted = r.GetWriter()
	}
}
