package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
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
	concerns := s.selectConcerns(in.GetConcern())
	var tps []logrecord.TopicPartition
	for _, concern := range concerns {
		tps = append(tps, logrecord.TopicPartition{Topic: s.Router.Names().DeadLetterTopic(concern)})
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
	decoder := NewDecoder(s.Types)
	for i, tp := range tps {
		begin, end := span.From[tp], span.Until[tp]
		// The newest are at the end of the topic, so read ever larger parts of that end until there are enough. One
		// more than requested shows whether a next page exists. Notes follow their dead letters, so none is missed.
		for back := int64(4 * (newest + 1)); begin < end; back *= 8 {
			l := s.logOf(concerns[i], max(begin, end-back))
			l.newest = newest + 1
			l.keep = func(r *deadLetter) bool { return r.hasReason(in.GetError()) }
			if err := l.read(ctx, reader, end); err != nil {
				return nil, err
			}
			if len(l.letters) > newest || end-back <= begin {
				for _, r := range l.letters {
					all = append(all, r.describe(decoder.Brief(r.record)))
				}
				break
			}
		}
	}
	slices.SortFunc(all, func(a, b *adminv1.DeadLetter) int {
		return cmp.Or(cmp.Compare(b.GetTimeMs(), a.GetTimeMs()), cmp.Compare(a.GetConcern(), b.GetConcern()),
			cmp.Compare(b.GetOffset(), a.GetOffset()))
	})
	out := &adminv1.ListDeadLettersResponse{}
	out.DeadLetters, out.NextPageToken, err = page(all, in.GetPageSize(), in.GetPageToken())
	return out, err
}

// GetDeadLetter implements adminv1.PlatformServiceServer.
func (s *deadLetterAPI) GetDeadLetter(ctx context.Context, in *adminv1.GetDeadLetterRequest) (*adminv1.DeadLetter, error) {
	if err := Check(in); err != nil {
		return nil, err
	}
	if _, err := s.catalog.concern(in.GetConcern()); err != nil {
		return nil, err
	}
	reader, err := kafka.NewReader(s.Log)
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	l := s.logOf(in.GetConcern(), in.GetOffset())
	l.keep = func(r *deadLetter) bool { return r.record.Offset == in.GetOffset() }
	if err := l.read(ctx, reader, 0); err != nil {
		return nil, err
	}
	r := l.at(in.GetOffset())
	if r == nil {
		return nil, errNoDeadLetter(in.GetConcern(), in.GetOffset())
	}
	return r.describe(NewDecoder(s.Types.For(ctx)).Decode(r.record)), nil
}

// selectConcerns returns the named Concern, or all of them if the name is empty.
func (s *deadLetterAPI) selectConcerns(name string) (names []string) {
	for _, c := range s.Router.Config().GetConcerns() {
		if name == "" || name == c.GetName() {
			names = append(names, c.GetName())
		}
	}
	return names
}

func errNoDeadLetter(concern string, offset int64) error {
	return txn.Errorf(errcode.NotFound, "Concern %s has no dead letter at offset %d", concern, offset).With(errdetail.Concern, concern)
}

// hasReason reports whether the reason of r contains a text, ignoring case.
func (r *deadLetter) hasReason(text string) bool {
	return strings.Contains(strings.ToLower(r.message.GetReason()), strings.ToLower(text))
}

// describe returns r as the API shows it. e is its decoded record.
func (r *deadLetter) describe(e *Record) *adminv1.DeadLetter {
	m := r.message
	return &adminv1.DeadLetter{
		Concern: r.concern, Offset: e.GetOffset(), TimeMs: e.GetTimeMs(), TxnId: e.GetTxnId(), Key: e.GetKey(), Record: e.GetRecord(),
		Reason:      cmp.Or(m.GetReason(), e.GetText()), // the latter says why a record is malformed
		Function:    cmp.Or(m.GetTxn().GetCall().GetFunction(), failedStep(m).GetFunction()),
		SourceTopic: m.GetTopic(), SourcePartition: m.GetPartition(), SourceOffset: m.GetOffset(),
		Disposition:  strings.ToLower(strings.TrimPrefix(m.GetDisposition().String(), "DISPOSITION_")),
		RedriveState: redriveState(r.decision),
	}
}
