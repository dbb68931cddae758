// Package listcopy maintains a client's copy of a live list. It must depend only on the protocol's messages.
package listcopy

import (
	"fmt"
	"slices"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// maxResumeBytes limits the keys and positions in a request. The edge sends the rows beyond them again.
const maxResumeBytes = 256 << 10

// List is a copy of a live list. The zero value is empty.
type List struct {
	// Rows is the result of the last whole update. An update replaces the slice, and modifies no row.
	Rows []*edgev1.ListRow
	// partial holds the events of an update that has yet to end.
	partial []*edgev1.ListEvent
}

// Resume prepares for a new stream, and returns the value of SubscribeListRequest.after.
func (l *List) Resume() map[string]string {
	l.partial = nil
	after := make(map[string]string, len(l.Rows))
	size := 0
	for i, r := range l.Rows {
		size += len(r.GetKey()) + len(r.GetPosition())
		if size > maxResumeBytes {
			l.Rows = l.Rows[:i]
			break
		}
		after[r.GetKey()] = r.GetPosition()
	}
	return after
}

// Apply consumes an event. If that ends an update, it applies the update and returns it. Otherwise it returns nil.
func (l *List) Apply(e *edgev1.ListEvent) (update *edgev1.ListEvent, _ error) {
	if !e.GetHeartbeat() {
		l.partial = append(l.partial, e)
	}
	if e.GetHeartbeat() || e.GetMore() {
		return nil, nil // nil means that there is no update yet
	}
	update = &edgev1.ListEvent{}
	for _, part := range l.partial {
		update.Removed, update.Rows = append(update.Removed, part.GetRemoved()...), append(update.Rows, part.GetRows()...)
	}
	gone := map[string]bool{}
	for _, key := range update.GetRemoved() {
		gone[key] = true
	}
	for _, r := range update.GetRows() {
		gone[r.GetKey()] = true
	}
	rows := slices.DeleteFunc(slices.Clone(l.Rows), func(r *edgev1.ListRow) bool { return gone[r.GetKey()] })
	for _, r := range update.GetRows() {
		if int(r.GetIndex()) > len(rows) {
			return nil, fmt.Errorf("the edge has sent row %d of a list that has %d rows", r.GetIndex(), len(rows))
		}
		rows = slices.Insert(rows, int(r.GetIndex()), r)
	}
	for i, r := range rows {
		if index := uint32(i); r.GetIndex() != index { // a list has at most 10,000 rows
			rows[i] = &edgev1.ListRow{
				Key: r.GetKey(), Index: index, Position: r.GetPosition(), Version: r.GetVersion(), Instance: r.GetInstance(),
			}
		}
	}
	l.Rows, l.partial = rows, nil
	return update, nil
}
