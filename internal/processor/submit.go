package processor

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// submission is an engine.Submission whose sender is waiting for the result. Its Tag field points
// back to this struct.
type submission struct {
	engine.Submission
	edge   uint64
	worker *worker
	// queue is the worker's channel for this kind of record.
	queue chan []*engine.Submission
	done  chan submissionResult
	// local is true if the sender is an edge in this process.
	local bool
	// settled is set by whoever comes first: the worker with the result, or the sender when it stops waiting.
	settled atomic.Bool
}

func submissionOf(s *engine.Submission) *submission { return s.Tag.(*submission) }

// decline finishes submissions with txnstate.ErrNotTaken, which makes their senders send the records
// through the log.
func decline(submissions []*engine.Submission) {
	for _, s := range submissions {
		submissionOf(s).finish(nil, txnstate.ErrNotTaken)
	}
}

// submissionResult is the outcome of a submission.
type submissionResult struct {
	replies []txnstate.Reply
	err     error
}

// finish passes the result to the sender, and reports whether the sender's edge is certain to receive it. A result that
// crosses the network can be lost without the worker knowing.
func (s *submission) finish(replies []txnstate.Reply, err error) (certain bool) {
	// The result is sent first, so a sender that loses the race for settled always finds it; see wait.
	s.done <- submissionResult{replies, err}
	return s.settled.CompareAndSwap(false, true) && s.local
}

// isMessage reports whether r is a numbered message from a worker, as opposed to a request.
func isMessage(r *logrecord.Record) bool {
	return r.Writer != 0 && r.Sequence != 0 && !writerid.SendsRequests(r.Writer)
}

// Submit passes records directly to the workers that own their partitions, bypassing the log. They
// are first visits with sequence numbers from a txnsubmit.Aggregator, or the committed messages of another
// worker, in which case edge is 0.
//
// If err is nil, record i was committed unless declined[i] is true, and the caller must send the
// declined records through the log. Submit also returns the edge's responses that were ready at the
// time of the commit. After an error, the caller must send all records through the log. It must
// keep their sequence numbers, because some of them may have been committed.
func (p *Processor) Submit(ctx context.Context, edge uint64, records ...logrecord.Record) (responses [][]byte, declined []bool, err error) {
	all := make([]submission, len(records))
	for i, r := range records {
		all[i].Record = r
	}
	byQueue := p.route(edge, all)
	for queue, list := range byQueue {
		queued := enqueue(ctx, queue, list)
		if !queued { // the loop below then declines its records
			delete(byQueue, queue)
		}
	}
	declined = make([]bool, len(records))
	for i := range all {
		out := submissionResult{err: txnstate.ErrNotTaken}
		if byQueue[all[i].queue] != nil {
			out = all[i].wait(ctx)
		}
		declined[i] = errors.Is(out.err, txnstate.ErrNotTaken)
		if out.err != nil && !declined[i] { // the record may have been committed, which declined cannot express
			return nil, nil, out.err
		}
		for _, reply := range out.replies {
			responses = append(responses, reply.Value)
		}
	}
	return responses, declined, nil
}

// SubmitLocal is like Submit for an edge in this process, but encodes nothing and does not block. It returns the indexes
// of the batches that no worker of this processor owns. For each other batch, it calls done with the result that a
// txnsubmit.Owner reports. It gives up on a worker that serves no request within the timeout. It waits for each worker on a
// separate goroutine, so that one delays no other.
//
// The caller must deliver the responses that done receives, because they are not written to the response topic.
func (p *Processor) SubmitLocal(
	edge uint64, batches []txnstate.Requests, timeout time.Duration, done func(i int, replies []txnstate.Reply, err error),
) (foreign []int) {
	all := make([]submission, len(batches))
	for i, requests := range batches {
		all[i].Submission = engine.HandOver(requests)
		all[i].local = true
	}
	byQueue := p.route(edge, all)
	for i := range all {
		if all[i].queue == nil {
			foreign = append(foreign, i)
		}
	}
	for queue, list := range byQueue {
		// Queuing here keeps the order of the edge's calls, and saves a goroutine switch. Only a full queue is left to
		// the waiter.
		queued := false
		select {
		case queue <- list:
			queued = true
		default:
		}
		w := submissionOf(list[0]).worker
		w.waiters.run(w.member.base, func() {
			ctx, cancel := w.whileServing(timeout)
			defer cancel()
			taken := queued
			if !taken {
				taken = enqueue(ctx, queue, list)
			}
			for i := range all {
				if all[i].queue != queue {
					continue
				}
				out := submissionResult{err: txnstate.ErrNotTaken}
				if taken {
					out = all[i].wait(ctx)
				}
				done(i, out.replies, out.err)
			}
		})
	}
	return foreign
}

// whileServing returns a context that ends after a period of the given length in which the worker has served no
// request. A queue that moves is worth the wait, however long it is: the log would lead to the same worker, and take
// more of its time.
func (w *worker) whileServing(period time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.Background())
	served := w.served.Load()
	var check *time.Timer
	check = time.AfterFunc(math.MaxInt64, func() {
		before := served
		served = w.served.Load()
		if served == before || ctx.Err() != nil { // the worker is stuck, or the wait is over
			cancel()
		} else {
			check.Reset(period)
		}
	})
	check.Reset(period) // only now, because the function uses the variable
	return ctx, func() {
		cancel()
		check.Stop()
	}
}

// enqueue passes submissions to a worker. It returns false if ctx ends first.
func enqueue(ctx context.Context, queue chan []*engine.Submission, list []*engine.Submission) bool {
	select {
	case queue <- list:
		return true
	case <-ctx.Done():
		return false
	}
}

// route assigns submissions to their workers, and groups them by queue. A submission that no worker takes has no queue.
func (p *Processor) route(edge uint64, all []submission) map[chan []*engine.Submission][]*engine.Submission {
	byQueue := map[chan []*engine.Submission][]*engine.Submission{}
	for i := range all {
		s, r := &all[i], &all[i].Record
		at := p.views.get(logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition})
		// Without a number, the copy that the sender may append to the log would run again. A retired partition only
		// forwards.
		if at == nil || r.Sequence == 0 || p.served[r.Topic].Retired != nil {
			continue
		}
		queue := at.worker.submissions
		if isMessage(r) { // a queue of their own, so that new requests cannot delay transactions that hold locks
			queue = at.worker.relayed
		} else if !writerid.IsEdge(r.Writer) { // a redrive, for example, always takes the log
			continue
		}
		r.Time = p.cfg.Now()
		r.Date(time.Now())
		s.Tag = s
		s.edge = edge
		s.worker = at.worker
		s.queue = queue
		s.done = make(chan submissionResult, 1) // buffered, so that the worker never waits for a sender that has left
		byQueue[queue] = append(byQueue[queue], &s.Submission)
	}
	return byQueue
}

// wait returns the result of s, or an error if ctx ends or the worker stops first.
func (s *submission) wait(ctx context.Context) submissionResult {
	reason := "did not respond in time"
	select {
	case out := <-s.done:
		return out
	case <-ctx.Done():
	case <-s.worker.member.base.Done():
		reason = "is shutting down"
	}
	// If the worker has been first, it counts the responses as delivered and does not write them to the log. Giving up
	// now would lose them.
	gaveUp := s.settled.CompareAndSwap(false, true)
	if !gaveUp {
		return <-s.done
	}
	return submissionResult{err: txn.Errorf(errcode.Unavailable,
		"%s[%d]: the processor that owns the partition %s", s.Record.Topic, s.Record.Partition, reason)}
}

// maxSubmissionBytes is the size at which a worker stops adding submissions to one step. It amounts
// to a few hundred requests.
const maxSubmissionBytes = 128 << 10

// gatherSubmissions appends queued submissions to the given slice until the total size reaches
// maxSubmissionBytes. It does not block.
func gatherSubmissions(all []*engine.Submission, queue chan []*engine.Submission) []*engine.Submission {
	for i, size := 0, 0; i < len(all); i++ {
		size += all[i].Size()
		isLast := i == len(all)-1 // only then is size the total
		if isLast && size < maxSubmissionBytes && len(queue) > 0 {
			all = append(all, <-queue...)
		}
	}
	return all
}

// failSubmissions finishes the submissions of b with err. It is used when the outcome of the commit
// is unknown, or the batch's messages may not have been delivered.
func failSubmissions(b *engine.Batch, err error) {
	for _, s := range b.Submissions {
		submissionOf(s).finish(nil, err)
	}
	b.Submissions = nil // a submission must be finished only once
}

// completeSubmissions finishes the submissions of a committed batch whose messages are
// acknowledged. Each edge receives its responses once, with its first submission. The results
// report whether all responses of the batch were returned this way, and whether those are certain to arrive.
//
// An unrecorded response that has no submission to travel with is offered to the function local; see LocalEdge.
// Only if both routes fail does it stay in b.Responses. It needs no copy in the log, because its edge asks again.
func completeSubmissions(b *engine.Batch, local func(txnstate.Reply) bool) (all, certain bool) {
	responses := repliesByEdge(b.Replies)
	all, certain = true, true
	for _, one := range b.Submissions {
		s := submissionOf(one)
		own := responses[s.edge]
		arrives := s.finish(own, nil)
		if !arrives && len(own) > 0 { // the flush then writes the responses to the log too
			certain = false
		}
		delete(responses, s.edge)
	}
	b.Submissions = nil

	kept := b.Responses[:0]
	for i, r := range b.Replies {
		sent := responses[r.Edge] == nil // the loop above has deleted the edges that had a submission
		if r.Unrecorded && !sent {
			sent = local(r)
		}
		if !r.Unrecorded || !sent { // a recorded response stays even if it was sent, in case the log needs a copy
			kept = append(kept, b.Responses[i])
		}
		all = all && sent
	}
	clear(b.Responses[len(kept):])
	b.Responses = kept
	return all, certain
}

// repliesByEdge returns copies, because the memory of a batch's list is reused.
func repliesByEdge(replies []txnstate.Reply) map[uint64][]txnstate.Reply {
	byEdge := map[uint64][]txnstate.Reply{}
	for len(replies) > 0 {
		edge := replies[0].Edge
		n := slices.IndexFunc(replies, func(r txnstate.Reply) bool { return r.Edge != edge })
		if n < 0 { // usually one edge gets them all
			n = len(replies)
		}
		byEdge[edge], replies = append(byEdge[edge], replies[:n]...), replies[n:]
	}
	return byEdge
}
