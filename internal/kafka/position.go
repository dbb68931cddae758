package kafka

import (
	"strconv"

	"github.com/rocketcycle/rocketcycle/internal/record"
)

// IsGenuine reports whether a member of the group committed the position. Members of groups whose
// positions others rely on always add metadata; the tools that reset offsets do not.
func (at Position) IsGenuine() bool { return at.Offset >= 0 && at.Metadata != "" }

// Done returns the offset before which the group is known to have handled all records: 0 unless the
// position is genuine.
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
