// Package difference describes an encoded message in terms of an earlier one. It must depend only on the protocol's messages.
package difference

import (
	"fmt"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// blockBytes is the length of the shortest range that is reused. A piece takes about half as much.
const blockBytes = 16

// Between returns the difference that turns before into after. It takes linear time, and shares memory with after.
//
// It looks for the aligned blocks of before in after, and extends them in both directions. Rows that have been inserted, removed
// or moved thus cost a few pieces each, whatever the message's type.
func Between(before, after []byte) *edgev1.Difference {
	s := search{before: before, after: after, blocks: make(map[[blockBytes]byte]int, len(before)/blockBytes)}
	for at := len(before)/blockBytes*blockBytes - blockBytes; at >= 0; at -= blockBytes {
		s.blocks[[blockBytes]byte(before[at:])] = at // the first of equal blocks has the most after it
	}
	d := &edgev1.Difference{}
	var last match // the pieces describe after[:last.end]
	for at := 0; at < len(after); {
		m := s.longestNear(at, last.shift)
		m.start = max(m.start, last.end)
		if m.end-m.start < blockBytes {
			at += blockBytes
			continue
		}
		for m.start > last.end && m.start+m.shift > 0 && after[m.start-1] == before[m.start+m.shift-1] {
			m.start--
		}
		d.Pieces = append(d.Pieces, &edgev1.Difference_Piece{
			Data: after[last.end:m.start], Offset: uint32(m.start + m.shift), Length: uint32(m.end - m.start),
		})
		last, at = m, m.end
	}
	if last.end < len(after) {
		d.Pieces = append(d.Pieces, &edgev1.Difference_Piece{Data: after[last.end:]})
	}
	return d
}

// match says that after[start:end] is also in before, shift bytes further on.
type match struct{ start, end, shift int }

type search struct {
	before, after []byte
	// blocks has the offset of each aligned block of before.
	blocks map[[blockBytes]byte]int
}

// longestNear returns the match that reaches furthest among those that start within a block of at. Rows resemble each other, so the
// first match would often be with another row, and end with it. The blocks that tell rows apart overlap the end of the last match.
func (s search) longestNear(at, lastShift int) (best match) {
	for start := max(at-blockBytes, 0); start < at+blockBytes && start+blockBytes <= len(s.after); start++ {
		best = s.longer(best, start, lastShift)
		if from, found := s.blocks[[blockBytes]byte(s.after[start:])]; found {
			best = s.longer(best, start, from-start)
		}
	}
	return best
}

// longer returns the match with the given start and shift if it has a whole block and ends after best, and otherwise best.
func (s search) longer(best match, start, shift int) match {
	agrees := func(i int) bool {
		return i < len(s.after) && i+shift >= 0 && i+shift < len(s.before) && s.after[i] == s.before[i+shift]
	}
	if !agrees(max(start, best.end)) {
		return best
	}
	end := start
	for agrees(end) {
		end++
	}
	if end <= best.end || end-start < blockBytes {
		return best
	}
	return match{start, end, shift}
}

// maxBytes limits a result of Apply. No message of an edge is as large, but a few pieces could describe gigabytes.
const maxBytes = 256 << 20

// Apply returns the encoding that a difference describes. It does not modify before.
func Apply(before []byte, d *edgev1.Difference) ([]byte, error) {
	var size uint64
	for _, p := range d.GetPieces() {
		size += uint64(len(p.GetData())) + uint64(p.GetLength())
		if uint64(p.GetOffset())+uint64(p.GetLength()) > uint64(len(before)) || size > maxBytes {
			return nil, fmt.Errorf("the edge has sent a difference that does not fit the last response, of %d bytes", len(before))
		}
	}
	after := make([]byte, 0, size)
	for _, p := range d.GetPieces() {
		after = append(after, p.GetData()...)
		after = append(after, before[p.GetOffset():][:p.GetLength()]...)
	}
	return after, nil
}
