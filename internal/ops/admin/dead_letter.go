package admin

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// Values of DeadLetter.redrive_state.
const (
	stateRedriven  = "redriven"
	stateDiscarded = "discarded"
	// stateRedriving means that a redrive has started, but has not yet recorded that it sent the
	// dead letter. If the redrive was interrupted, the operator must repeat it.
	stateRedriving = "redriving"
)

// deadLetterAPI lists, redrives and discards the records of the dead-letter topics.
type deadLetterAPI struct {
	*Config
	catalog catalog
	audit   *AuditLog
}

// ListDeadLetters implements adminv1.PlatformServiceServer.
func (s *deadLetterAPI) ListDeadLetters(ctx context.Context, in *adminv1.ListDeadLettersRequest) (*adminv1.ListDeadLettersResponse, error) {
	if err := s.catalog.checkConcern(in.GetConcern()); err != nil {
		return nil, err
	}
	_, newest, err := pageBounds(in.GetPageSize(), in.GetPageToken())
	if err != nil {
		return nil, err
	}
	var tps []logrecord.TopicPartition
	for _, c := range s.Router.Config().GetConcerns() {
		if in.GetConcern() == "" || in.GetConcern() == c.GetName() {
			tps = append(tps, logrecord.TopicPartition{Topic: s.Router.Names().DeadLetterTopic(c.GetName())})
		}
	}
	log, err := s.openLog()
	if err != nil {
		return nil, err
	}
	defer log.close()
	span, err := log.reader.Since(ctx, tps, time.UnixMilli(in.GetSinceMs()))
	if err != nil {
		return nil, err
	}
	reader, err := kafka.NewReader(s.Log)
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	var all []*adminv1.DeadLetter
	for tp, begin := range span.From {
		// Ask for one extra dead letter, to find out whether a next page exists.
		own, err := newestDeadLetters(ctx, reader, NewDecoder(s.Types), tp, begin, span.Until[tp], strings.ToLower(in.GetError()), newest+1)
		if err != nil {
			return nil, err
		}
		all = append(all, own...)
	}
	slices.SortFunc(all, func(a, b *adminv1.DeadLetter) int {
		return cmp.Or(cmp.Compare(b.GetTimeMs(), a.GetTimeMs()), cmp.Compare(a.GetConcern(), b.GetConcern()),
			cmp.Compare(b.GetOffset(), a.GetOffset()))
	})
	out := &adminv1.ListDeadLettersResponse{}
	out.DeadLetters, out.NextPageToken, err = page(all, in.GetPageSize(), in.GetPageToken())
	return out, err
}

// asDeadLetter converts a record of a dead-letter topic, even if it could not be decoded.
func (e *Record) asDeadLetter() *adminv1.DeadLetter {
	if e.deadLetter != nil {
		return e.deadLetter
	}
	return &adminv1.DeadLetter{
		Concern: e.GetConcern(), Offset: e.GetOffset(), TimeMs: e.GetTimeMs(), Reason: e.GetText(), Record: e.GetRecord(),
	}
}

// applyRedriveState updates a dead letter, which may be nil, with the state in a redrive note. (A
// redrive note is a record in the dead-letter topic that marks a dead letter as redriven or
// discarded.) The first note sets the state; a later note can only change it from redriving to
// redriven.
func applyRedriveState(on *adminv1.DeadLetter, what string) {
	if on != nil && (on.GetRedriveState() == "" || on.GetRedriveState() == stateRedriving && what == stateRedriven) {
		on.RedriveState = what
	}
}

// newestDeadLetters returns the most recent dead letters in tp whose reason, in lower case, contains the
// given text. It reads ever larger ranges from the end of the partition until it has as many matches as the
// last parameter requests, and may return more than that. The records that mark a dead letter as redriven or
// discarded always follow it in the partition, so they are read too, and the returned redrive states are
// complete.
func newestDeadLetters(
	ctx context.Context, reader *kafka.Reader, d *Decoder, tp logrecord.TopicPartition, from, until int64,
	reason string, newest int,
) ([]*adminv1.DeadLetter, error) {
	for back := int64(4 * newest); ; back *= 8 {
		begin := max(from, until-back)
		var list []*adminv1.DeadLetter
		at := map[int64]*adminv1.DeadLetter{}
		var once order.Once
		if _, err := reader.ReadUntil(ctx, tp, begin, until, func(r logrecord.Record) error {
			if !once.Take(&r) {
				return nil
			}
			e := d.Brief(r)
			if e.noteTarget >= 0 {
				applyRedriveState(at[e.noteTarget], e.GetWhat())
				return nil
			}
			q := e.asDeadLetter()
			if !strings.Contains(strings.ToLower(q.GetReason()), reason) {
				return nil
			}
			list, at[q.GetOffset()] = append(list, q), q
			if len(list) >= 2*newest {
				for _, old := range list[:newest] {
					delete(at, old.GetOffset())
				}
				list = slices.Clone(list[newest:])
			}
			return nil
		}); err != nil {
			return nil, kafkalog.Unavailable(err)
		}
		if begin == from || len(list) >= newest {
			return list, nil
		}
	}
}

// GetDeadLetter implements adminv1.PlatformServiceServer.
func (s *deadLetterAPI) GetDeadLetter(ctx context.Context, in *adminv1.GetDeadLetterRequest) (*adminv1.DeadLetter, error) {
	if err := Check(in); err != nil {
		return nil, err
	}
	if _, err := s.catalog.concern(in.GetConcern()); err != nil {
		return nil, err
	}
	tp := logrecord.TopicPartition{Topic: s.Router.Names().DeadLetterTopic(in.GetConcern())}
	_, end, err := s.bounds(ctx, tp)
	if err != nil {
		return nil, err
	}
	reader, err := kafka.NewReader(s.Log)
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	var found *adminv1.DeadLetter
	decoder := NewDecoder(s.Types)
	_, err = reader.ReadUntil(ctx, tp, in.GetOffset(), end, func(r logrecord.Record) error {
		if found != nil {
			if e := decoder.Brief(r); e.noteTarget == in.GetOffset() {
				applyRedriveState(found, e.GetWhat())
			}
			return nil
		}
		if e := decoder.Decode(r); r.Offset == in.GetOffset() && e.noteTarget < 0 {
			found = e.asDeadLetter()
			return nil
		}
		return errEnough
	})
	switch {
	case err != nil && !errors.Is(err, errEnough):
		return nil, kafkalog.Unavailable(err)
	case found == nil:
		return nil, txn.Errorf(errcode.NotFound, "Concern %s has no dead letter at offset %d", in.GetConcern(), in.GetOffset())
	}
	return found, nil
}
