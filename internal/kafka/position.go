package kafka

import (
	"strconv"

	"github.com/rocketcycle/rocketcycle/internal/record"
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

// AppliedPosition returns the position that a group commits to publish an applied offset.
func AppliedPosition(a record.AppliedOffset) Position {
	return Position{Offset: a.Next, Metadata: strconv.FormatUint(a.Number, 10)}
}

// AppliedOffset is the inverse of AppliedPosition. It returns the zero value if the offset is
// missing or was reset.
func (at Position) AppliedOffset() record.AppliedOffset {
	number, err := strconv.ParseUint(at.Metadata, 10, 64)
	if err != nil || !at.IsGenuine() {
		return record.AppliedOffset{}
	}
	return record.AppliedOffset{Next: at.Offset, Number: number}
}
