package livelist

import (
	"bytes"
	"maps"
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
)

// maxRangedTerms is the number of terms up to which a window is also found by a range. With a long list after IN, a copy of the
// range for each value would take more memory than the window accounts for.
const maxRangedTerms = 4

// bucket holds the windows that have one term. Those whose filter has a range, such as a part of a map or a band of prices, cost
// nothing for a row outside it.
type bucket struct {
	plain windowSet
	// ranged has one element for each operand.
	ranged []*intervals
}

// intervals finds the ranges of one operand that contain a value.
type intervals struct {
	operand *pgtype.Operand
	// spans is sorted by the lower ends. It is also a binary tree, in which the root of each part is its middle.
	spans []span
	// outdated is true if the field reach of the spans has to be computed.
	outdated bool
}

type span struct {
	pgtype.Range
	window *window
	// reach is the highest upper end in the span's subtree.
	reach []byte
}

func (b *bucket) add(w *window, byRange bool) {
	r, ok := w.Filter.Range()
	if !ok || !byRange {
		if b.plain == nil {
			b.plain = windowSet{}
		}
		b.plain[w] = struct{}{}
		return
	}
	i := slices.IndexFunc(b.ranged, func(in *intervals) bool { return in.operand.Name == r.Name })
	if i < 0 {
		i = len(b.ranged)
		b.ranged = append(b.ranged, &intervals{operand: r.Operand})
	}
	in := b.ranged[i]
	at, _ := slices.BinarySearchFunc(in.spans, r.Low, func(s span, low []byte) int { return bytes.Compare(s.Low, low) })
	in.spans = slices.Insert(in.spans, at, span{Range: r, window: w})
	in.outdated = true
}

// remove removes a window, and reports whether none is left.
func (b *bucket) remove(w *window) (empty bool) {
	delete(b.plain, w)
	for _, in := range b.ranged {
		in.spans = slices.DeleteFunc(in.spans, func(s span) bool { return s.window == w })
		in.outdated = true
	}
	b.ranged = slices.DeleteFunc(b.ranged, func(in *intervals) bool { return len(in.spans) == 0 })
	return len(b.plain)+len(b.ranged) == 0
}

// appendCandidates appends the windows whose filters an instance may match. b may be nil.
func (b *bucket) appendCandidates(out []*window, m protoreflect.Message) []*window {
	if b == nil {
		return out
	}
	out = slices.AppendSeq(out, maps.Keys(b.plain))
	for _, in := range b.ranged {
		if in.outdated {
			setReach(in.spans)
			in.outdated = false
		}
		out = appendContaining(out, in.spans, in.operand.SortKey(m))
	}
	return out
}

// setReach sets the reach of each span in a tree that is not empty, and returns that of the root.
func setReach(spans []span) []byte {
	mid := len(spans) / 2
	root := &spans[mid]
	root.reach = root.High
	for _, subtree := range [][]span{spans[:mid], spans[mid+1:]} {
		if len(subtree) == 0 {
			continue
		}
		if reach := setReach(subtree); reach == nil || !reaches(root.reach, reach) {
			root.reach = reach
		}
	}
	return root.reach
}

func appendContaining(out []*window, spans []span, value []byte) []*window {
	mid := len(spans) / 2
	if len(spans) == 0 || !reaches(spans[mid].reach, value) {
		return out
	}
	out = appendContaining(out, spans[:mid], value)
	if bytes.Compare(spans[mid].Low, value) > 0 { // and so are those to its right
		return out
	}
	if reaches(spans[mid].High, value) {
		out = append(out, spans[mid].window)
	}
	return appendContaining(out, spans[mid+1:], value)
}

// reaches reports whether an upper end, which is nil if there is none, is not below a value.
func reaches(high, value []byte) bool { return high == nil || bytes.Compare(high, value) >= 0 }
