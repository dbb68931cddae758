package logrecord

// epochShift is the position of the epoch within a sequence number.
const epochShift = 40

// SequenceNumber returns the sequence number of the nth record of an epoch, counted from 1.
func SequenceNumber(epoch, n uint64) uint64 { return epoch<<epochShift | n }

// SplitSequenceNumber is the inverse of SequenceNumber.
func SplitSequenceNumber(number uint64) (epoch, n uint64) {
	return number >> epochShift, number & (1<<epochShift - 1)
}

// Sequence accepts the records of one ordered stream exactly once and in order. The log can contain
// a record several times. It can also contain a record whose predecessor failed to send; the writer
// then resends both.
//
// The next record has either the next number or the first number of a later epoch. A writer starts
// an epoch only after all records of the previous one have been acknowledged.
//
// The zero value starts with the first record that it sees.
type Sequence struct {
	started bool
	// last is the number of the last accepted record.
	last uint64
	// offset is the offset of the last accepted record; see Record.SharesNumberAt.
	offset int64
}

// Begin positions the sequence after the record with the given number.
func (s *Sequence) Begin(number uint64) { *s = Sequence{started: true, last: number, offset: -1} }

// Last returns the number of the last accepted record.
func (s *Sequence) Last() uint64 { return s.last }

// IsDuplicate reports whether r was accepted before.
func (s *Sequence) IsDuplicate(r *Record) bool {
	return r.Sequence != 0 && (r.Sequence < s.last || r.Sequence == s.last && !r.SharesNumberAt(s.offset))
}

// Take reports whether r is the next record, and advances if so. A record that is neither next
// nor a duplicate follows a gap. Records without a number are always accepted.
func (s *Sequence) Take(r *Record) bool {
	if r.Sequence == 0 {
		return true
	}
	if _, n := SplitSequenceNumber(r.Sequence); s.IsDuplicate(r) || s.started && r.Sequence > s.last+1 && n != 1 {
		return false
	}
	*s = Sequence{started: true, last: r.Sequence, offset: r.Offset}
	return true
}

// AppliedOffset is how far a reader of sequenced records has applied a partition.
type AppliedOffset struct {
	// Next is the offset at which to resume.
	Next int64
	// Number is the sequence number of the last applied record, or 0 if there is none or the
	// records have no sequence numbers. The record with the following sequence number is at offset
	// Next or later.
	Number uint64
}
