package maintenance

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// denialInterval is the time between the checks of a process that may not delete records.
const denialInterval = 15 * time.Second

// awaitRound waits for the next tick, and returns false if ctx is done first. In the meantime it
// rechecks a denial, so that an operator soon sees whether the remedy has worked.
func (w *Worker) awaitRound(ctx context.Context, tick <-chan time.Time) bool {
	for {
		select {
		case <-ctx.Done():
			return false
		case <-tick:
			return true
		case <-time.After(denialInterval):
			if w.denied != nil {
				w.checkDeletion(ctx, w.isLeader(ctx))
			}
		}
	}
}

// checkDeletion reports a stall while the brokers do not let this process trim its topics. It asks
// them to delete the records before offset 0, which changes nothing, so a denial is found before any
// record is due. It leaves other errors to the tasks that delete records.
func (w *Worker) checkDeletion(ctx context.Context, leader bool) {
	before := map[record.TopicPartition]int64{}
	for _, topic := range w.trimmedTopics(leader) {
		before[record.TopicPartition{Topic: topic}] = 0
	}
	var err error
	if len(before) > 0 {
		limited, cancel := context.WithTimeout(ctx, taskTimeout)
		defer cancel()
		err = w.admin.DeleteRecordsBefore(limited, before)
	}
	switch denied := errors.Is(err, kafka.ErrDeleteDenied); {
	case ctx.Err() != nil, denied == (w.denied != nil):
		return
	case denied:
		w.cfg.Logger.Warn("old records cannot be deleted, so the topics grow without bound; transactions continue", "error", err)
		cause, remedy, _ := strings.Cut(txn.AsError(err).Message, "; ")
		if kafka.IsDenied(err) {
			remedy = `grant the permissions that "platform acls" lists, and run an admin process if the roles have separate principals`
		}
		w.denied = &rkcyv1.Stall{
			Reason: registry.StallDeleteDenied, Cause: "transactions continue, but the topics grow without bound, because " + cause, Remedy: remedy, SinceMs: time.Now().UnixMilli(),
		}
	default:
		w.cfg.Logger.Info("the deletion of old records is no longer denied")
		w.denied = nil
	}
	w.cfg.Report(w.denied)
}

// trimmedTopics returns the topics from which this process deletes records.
func (w *Worker) trimmedTopics(leader bool) (topics []string) {
	names := w.cfg.Router.Names()
	if leader {
		topics = append(topics, names.PlatformTopic(), names.EpochTopic(), names.ResponseTopic())
	}
	for _, c := range w.cfg.Router.Config().GetConcerns() {
		if leader {
			topics = append(topics, names.ProcessTopic(c.GetName()), names.JournalTopic(c.GetName()), names.StorageTopic(c.GetName()))
		}
		if w.cfg.Processor {
			topics = append(topics, names.StateTopic(c.GetName()))
		}
	}
	return topics
}
