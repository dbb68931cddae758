package kafka

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// IsGenuine reports whether the position was committed by a member of the group, rather than set by
// an offset-reset tool. It checks for metadata: members always add it when other components rely on
// their positions, and the tools do not.
func (at Position) IsGenuine() bool { return at.Offset >= 0 && at.Metadata != "" }

// Done returns the offset before which the group is known to have handled all records. It returns 0
// if the offset is missing or was reset; see IsGenuine.
func (at Position) Done() int64 {
	if !at.IsGenuine() {
		return 0
	}
	return at.Offset
}

// AppliedPosition encodes a database's applied offset, and the cut number that the database had reached at
// that offset, as a Position. Storage workers commit it to their consumer group to publish their progress.
func AppliedPosition(a logrecord.AppliedOffset, cutNumber uint64) Position {
	return Position{Offset: a.Next, Metadata: fmt.Sprint(a.Number, " ", cutNumber)}
}

// AppliedOffset returns the applied offset that was passed to AppliedPosition. It returns the zero
// value if the offset is missing or was reset.
func (at Position) AppliedOffset() logrecord.AppliedOffset {
	a, _ := at.applied()
	return a
}

// CutNumber returns the cut number that was passed to AppliedPosition, or 0 if the offset is missing
// or was reset.
func (at Position) CutNumber() uint64 {
	_, cutNumber := at.applied()
	return cutNumber
}

func (at Position) applied() (a logrecord.AppliedOffset, cutNumber uint64) {
	if _, err := fmt.Sscan(at.Metadata, &a.Number, &cutNumber); err != nil || !at.IsGenuine() {
		return logrecord.AppliedOffset{}, 0
	}
	a.Next = at.Offset
	return a, cutNumber
}
