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

const (
	// denialInterval is the interval at which checkDeletion is repeated while the brokers deny
	// DeleteRecords.
	denialInterval = 15 * time.Second
	// probeTimeout is the time limit for checkDeletion, which blocks the other maintenance tasks.
	probeTimeout = 5 * time.Second
)

// awaitRound waits for the next tick, and returns false if ctx is done first. In the meantime it
// repeats checkDeletion while the brokers deny DeleteRecords, so that an operator soon sees whether the
// remedy has worked.
func (w *Worker) awaitRound(ctx context.Context, tick <-chan time.Time) bool {
	for {
		select {
		case <-ctx.Done():
			return false
		case <-tick:
			return true
		case <-time.After(denialInterval):
			if w.denied != nil {
				leader, known := w.isLeader(ctx)
				w.checkDeletion(ctx, leader, known)
			}
		}
	}
}

// checkDeletion reports a stall while the brokers do not let this process trim its topics. If it
// cannot tell, because a request fails or the leader is not known, it changes nothing.
func (w *Worker) checkDeletion(ctx context.Context, leader, known bool) {
	limited, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if known && !leader {
		w.deniedAsLeader = false
	}
	own, shared := w.trimmedTopics()
	err := w.probe(limited, own)
	if err == nil && leader {
		err = w.probe(limited, shared)
		// While the admin process restarts, a role without its permissions leads for a moment.
		if errors.Is(err, kafka.ErrDeleteDenied) && !w.deniedAsLeader {
			w.deniedAsLeader = true
			return
		}
		if err == nil {
			w.deniedAsLeader = false
		}
	}
	switch {
	case errors.Is(err, kafka.ErrDeleteDenied) && w.denied == nil:
		w.cfg.Logger.Warn("old records cannot be deleted, so the topics grow without bound; transactions continue", "error", err)
		cause, remedy, _ := strings.Cut(txn.AsError(err).Message, "; ")
		if kafka.IsDenied(err) {
			remedy = `grant the permissions that "platform acls" lists, and run an admin process if the roles have separate principals`
		}
		w.denied = &rkcyv1.Stall{
			Reason: registry.StallDeleteDenied, Cause: "transactions continue, but the topics grow without bound, because " + cause, Remedy: remedy, SinceMs: time.Now().UnixMilli(),
		}
	case err == nil && known && w.denied != nil:
		w.cfg.Logger.Info("the deletion of old records is no longer denied")
		w.denied = nil
	default:
		return
	}
	w.cfg.Report(w.denied)
}

// probe asks the brokers to delete the records before offset 0, which changes nothing, so a denial is
// found before any record is due.
func (w *Worker) probe(ctx context.Context, topics []string) error {
	if len(topics) == 0 {
		return nil
	}
	before := map[record.TopicPartition]int64{}
	for _, topic := range topics {
		before[record.TopicPartition{Topic: topic}] = 0
	}
	return w.admin.DeleteRecordsBefore(ctx, before)
}

// trimmedTopics returns the topics from which this process always deletes records, and those from
// which the leader does.
func (w *Worker) trimmedTopics() (own, shared []string) {
	names := w.cfg.Router.Names()
	shared = []string{names.PlatformTopic(), names.EpochTopic(), names.ResponseTopic()}
	for _, c := range w.cfg.Router.Config().GetConcerns() {
		shared = append(shared, names.ProcessTopic(c.GetName()), names.JournalTopic(c.GetName()), names.StorageTopic(c.GetName()))
		if w.cfg.Processor {
			own = append(own, names.StateTopic(c.GetName()))
		}
	}
	return own, shared
}
