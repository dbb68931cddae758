package meter

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

const (
	// batchInterval is the time between batches on the engines' clock.
	batchInterval = 40 * time.Millisecond
	// progressInterval is the number of batches from one report of the database to the next.
	progressInterval = 4
	// maxRounds turns transactions that never end into an error.
	maxRounds = 1000
)

// timeOf returns the time at which the requests of a batch arrive. It is far in the future, so that no deadline passes on
// the watchdog's clock, which is the real one.
func timeOf(batch int) time.Time {
	return time.UnixMilli(4_000_000_000_000).Add(time.Duration(batch) * batchInterval)
}

// arrival is the requests that arrive together.
type arrival struct {
	// number counts the earlier arrivals.
	number int
	now    time.Time
	// submissions has an element for each worker.
	submissions [][]*engine.Submission
}

// cluster is the workers of one process, with the routes between them.
type cluster struct {
	workers  []*worker
	database *database
	// ends has the end offset of each process partition.
	ends map[logrecord.TopicPartition]int64
	// replies counts the replies, and logged the messages that have gone through the log.
	replies, logged int
}

func (c *cluster) ownerOf(partition int32) *worker {
	return c.workers[workerOf(partition, len(c.workers))]
}

// run passes requests to their workers, which then take turns until none has work left. If committed is not nil, it is
// called with each batch.
func (c *cluster) run(a *arrival, committed func(*engine.Batch)) error {
	now := func() time.Time { return a.now }
	reports := a.number%progressInterval == 0
	for i, w := range c.workers {
		w.requests = a.submissions[i]
		if reports {
			w.reportProgress()
		}
	}
	for round := 0; slices.ContainsFunc(c.workers, (*worker).hasWork); round++ {
		if round == maxRounds {
			return fmt.Errorf("the workers are still busy after %d batches each", maxRounds)
		}
		for _, w := range c.workers {
			if !w.hasWork() {
				continue
			}
			b, declined, err := w.iterate(now)
			if err != nil {
				return err
			}
			if err := c.deliver(w, b, declined, a.now); err != nil {
				return err
			}
			if reports {
				w.noteChanges(b)
			}
			if committed != nil {
				committed(b)
			}
			w.engine.Reuse(b.Release())
		}
	}
	return nil
}

// deliver sends the effects of a worker's iteration. As in a processor, a message for another worker is relayed, and
// goes through the log only if that worker declines it.
func (c *cluster) deliver(from *worker, b *engine.Batch, declined []*engine.Submission, now time.Time) error {
	for _, s := range declined {
		if s.Record.Writer == edgeID {
			return errors.New("an engine has declined requests")
		}
		c.appendToLog(s.Record)
	}
	b.TakeRelayed()
	for _, m := range b.Messages {
		to := c.ownerOf(m.Partition)
		switch {
		case m.Topic == "": // no Concern has a dead-letter topic
			return errors.New("an engine has written a dead letter")
		case to == from: // the engine has chosen the log for its own partition
			c.appendToLog(m)
		default:
			s := &engine.Submission{Record: m}
			stamp(s, now)
			to.relayed = append(to.relayed, s)
		}
	}
	c.replies += len(b.Replies)
	return nil
}

func (c *cluster) appendToLog(r logrecord.Record) {
	tp := logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}
	r.Offset = c.ends[tp]
	c.ends[tp]++
	c.logged++
	to := c.ownerOf(r.Partition)
	to.records = r.SplitTo(to.records)
}
