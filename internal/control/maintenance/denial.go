package maintenance

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// probeTimeout is the time limit for checkDeletion, which blocks the other maintenance tasks.
const probeTimeout = 5 * time.Second

// isDenied reports whether checkDeletion has found that the brokers deny this process's DeleteRecords requests.
func (w *Worker) isDenied() bool { return w.denied != nil || w.deniedAsLeader }

// checkDeletion reports a stall while the brokers deny this process's DeleteRecords requests, and clears the
// stall once they allow them. The leader argument is true if this process is the maintenance leader, and the
// known argument is false if the leader could not be determined. The stall is left unchanged if a request
// fails for a reason other than a denial, and is not cleared while the leader is unknown.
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
		// Report a denial only if it occurs twice in a row. While the admin process restarts, a process with
		// another role, which may lack permission to delete records, briefly becomes the maintenance leader.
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
		w.denied = health.DeleteDenied.New("transactions continue, but the topics grow without bound, because "+cause, remedy)
		w.denied.SinceMs = time.Now().UnixMilli()
	case err == nil && known && w.denied != nil:
		w.cfg.Logger.Info("the deletion of old records is no longer denied")
		w.denied = nil
	default:
		return
	}
	w.cfg.Report(w.denied)
}

// probe checks that this process may delete records from the given topics. It asks the brokers to delete
// the records before offset 0, which deletes nothing but reveals a denial before any record has expired.
func (w *Worker) probe(ctx context.Context, topics []string) error {
	if len(topics) == 0 {
		return nil
	}
	before := map[logrecord.TopicPartition]int64{}
	for _, topic := range topics {
		before[logrecord.TopicPartition{Topic: topic}] = 0
	}
	return w.admin.DeleteRecordsBefore(ctx, before)
}

// trimmedTopics returns the topics from which old records are deleted. own lists the state topics, which
// every processor trims; it is empty if this process is not a processor. shared lists the topics that only
// the maintenance leader trims.
func (w *Worker) trimmedTopics() (own, shared []string) {
	names := w.cfg.Router.Names()
	shared = []string{names.PlatformTopic(), names.JournalTopic(), names.CutTopic(), names.ResponseTopic()}
	for _, c := range w.cfg.Router.Config().GetConcerns() {
		shared = append(shared, names.ProcessTopic(c.GetName()), names.StorageTopic(c.GetName()))
		if w.cfg.Processor {
			own = append(own, names.StateTopic(c.GetName()))
		}
	}
	return own, shared
}
