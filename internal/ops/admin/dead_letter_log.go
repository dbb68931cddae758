package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Values of DeadLetter.redrive_state.
const (
	stateRedriven  = "redriven"
	stateDiscarded = "discarded"
	// stateRedriving means that a redrive has started, but has not yet recorded that it sent the
	// dead letter. If the redrive was interrupted, the operator must repeat it.
	stateRedriving = "redriving"
)

// deadLetter is a dead letter together with the state of its redrive. That state is kept in *notes*, which follow the
// dead letter in its topic.
type deadLetter struct {
	concern string
	record  logrecord.Record
	message *rkcyv1.DeadLetter // empty if the record is malformed
	// decision is the first note, or nil if there is none. Its Sent field is set once a later note confirms the send.
	decision *rkcyv1.Redrive
	// decisionOffset is the offset of the first note.
	decisionOffset int64
}

func (r *deadLetter) name() string { return fmt.Sprintf("%s %d", r.concern, r.record.Offset) }

// redriveState returns the state of a dead letter whose decision is n, which may be nil.
func redriveState(n *rkcyv1.Redrive) string {
	switch {
	case n == nil:
		return ""
	case n.GetDiscarded():
		return stateDiscarded
	case n.GetSent():
		return stateRedriven
	}
	return stateRedriving
}

// isOpen reports whether r still awaits a decision, or the repetition of an interrupted redrive.
func (r *deadLetter) isOpen() bool {
	return r.decision == nil || redriveState(r.decision) == stateRedriving
}

// applyNote applies the note at an offset. The order of the topic settles races between operators: the first note
// decides, and a later one can only confirm that the redrive was sent.
func (r *deadLetter) applyNote(n *rkcyv1.Redrive, offset int64) {
	switch {
	case r.decision == nil:
		r.decision, r.decisionOffset = n, offset
	case r.isOpen() && n.GetSent():
		r.decision.Sent = true
	}
}

// letterID identifies a dead letter within its topic. A writer that has crashed appends its dead letters again, with
// the same sequence numbers, so the offset counts only for a record that has no number.
type letterID struct {
	writer, sequence uint64
	offset           int64
}

func idOf(writer, sequence uint64, offset int64) letterID {
	if sequence == 0 {
		return letterID{offset: offset}
	}
	return letterID{writer: writer, sequence: sequence}
}

// deadLetterLog holds the dead letters of one Concern, as far as its topic has been read.
type deadLetterLog struct {
	concern string
	topic   logrecord.TopicPartition
	// If keep is not nil, the log ignores the dead letters for which it returns false.
	keep func(*deadLetter) bool
	// If newest is positive, the log forgets all but that many dead letters.
	newest int

	next    int64         // the offset at which reading continues
	letters []*deadLetter // oldest first
	byID    map[letterID]*deadLetter
	// duplicates maps the offset of each later copy to its dead letter.
	duplicates map[int64]*deadLetter
	// orphans holds the state of the dead letters of which only notes have been read, because the first copy has
	// expired or precedes the part that is read. A duplicate may still follow, and must not count as undecided.
	orphans map[letterID]*deadLetter
}

// logOf returns an empty log that starts reading at an offset.
func (c *Config) logOf(concern string, from int64) *deadLetterLog {
	return &deadLetterLog{
		concern: concern, topic: logrecord.TopicPartition{Topic: c.Router.Names().DeadLetterTopic(concern)}, next: from,
		byID: map[letterID]*deadLetter{}, duplicates: map[int64]*deadLetter{}, orphans: map[letterID]*deadLetter{},
	}
}

// read reads the topic up to its high watermark or the given offset, whichever is greater.
func (l *deadLetterLog) read(ctx context.Context, reader *kafka.Reader, least int64) error {
	end, err := reader.ReadPast(ctx, l.topic, l.next, least, func(r logrecord.Record) error {
		l.add(r)
		return nil
	})
	if err != nil {
		return kafka.Unavailable(err)
	}
	l.next = max(l.next, end)
	return nil
}

func (l *deadLetterLog) add(r logrecord.Record) {
	l.next = r.Offset + 1
	id := idOf(r.Writer, r.Sequence, r.Offset)
	if first := l.byID[id]; first != nil {
		l.duplicates[r.Offset] = first
		return
	}
	letter := &deadLetter{concern: l.concern, record: r, message: &rkcyv1.DeadLetter{}}
	if proto.Unmarshal(r.Value, letter.message) != nil {
		letter.message.Reset() // it is listed, but without a disposition it can only be discarded
	}
	if note := letter.message.GetRedrive(); note != nil {
		l.subjectOf(note).applyNote(note, r.Offset)
		return
	}
	if l.keep != nil && !l.keep(letter) {
		return
	}
	if earlier := l.orphans[id]; earlier != nil {
		letter.decision, letter.decisionOffset = earlier.decision, earlier.decisionOffset
	}
	l.letters = append(l.letters, letter)
	l.byID[id] = letter
	if l.newest > 0 && len(l.letters) > l.newest {
		oldest := l.letters[0].record
		delete(l.byID, idOf(oldest.Writer, oldest.Sequence, oldest.Offset))
		l.letters = l.letters[1:]
	}
}

// subjectOf returns the dead letter that a note is about, or its entry in l.orphans.
func (l *deadLetterLog) subjectOf(note *rkcyv1.Redrive) *deadLetter {
	id := idOf(note.GetWriter(), note.GetSequence(), note.GetOffset())
	if of := l.byID[id]; of != nil {
		return of
	}
	if l.orphans[id] == nil {
		l.orphans[id] = &deadLetter{}
	}
	return l.orphans[id]
}

// at returns the dead letter that has a copy at an offset, or nil.
func (l *deadLetterLog) at(offset int64) *deadLetter {
	i, found := slices.BinarySearchFunc(l.letters, offset, func(r *deadLetter, offset int64) int {
		return cmp.Compare(r.record.Offset, offset)
	})
	if found {
		return l.letters[i]
	}
	return l.duplicates[offset]
}
