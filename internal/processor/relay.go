package processor

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

const (
	// relayPatience is how long the responses of a batch wait for other workers to commit its messages. After that,
	// the messages go through the log.
	relayPatience = 200 * time.Millisecond
	// relayPause is how long all messages then go through the log, so that a stuck worker does not delay every batch.
	relayPause = time.Second
	// relayTimeout bounds the calls themselves. It exceeds relayPatience, because the tunnel backs off from a
	// node after a timeout, which also affects direct reads.
	relayTimeout = time.Second
)

// relay submits a worker's committed messages to the workers that own their partitions. It only saves time: a
// message whose commit is not confirmed goes through the log. See docs/design/messages.md#relaying. It is safe for concurrent use.
type relay struct {
	from  *worker
	calls goroutines
	// resume is the end of the current pause, or nil.
	resume atomic.Pointer[time.Time]
	// paused is signaled when a pause begins.
	paused chan struct{}
}

// relayCall is the submission of the messages of one batch.
type relayCall struct {
	deadline time.Time
	// done is closed when the other workers have responded. committed then has a flag for each message.
	done      chan struct{}
	committed []bool
}

// destination lists the messages that take the same route, and their indexes in the batch.
type destination struct {
	records []logrecord.Record
	indexes []int
}

// start submits messages in the background. It returns nil if all of them have to go through the log.
func (r *relay) start(ctx context.Context, messages []logrecord.Record) *relayCall {
	if len(messages) == 0 || r.isPaused() {
		return nil
	}
	p := r.from.p
	var local, remote destination
	for i, m := range messages {
		to := &local
		at := p.views.get(logrecord.TopicPartition{Topic: m.Topic, Partition: m.Partition})
		switch {
		case p.served[m.Topic] == nil, !isMessage(&m):
			// A dead letter, a forwarded request, or a message for a Concern that this processor does not serve.
			continue
		case at != nil && at.worker == r.from:
			// The engine has chosen the log for its own partition, for example for a barrier or because its batch
			// was full.
			continue
		case at == nil && p.cfg.Relay == nil: // there is no route to other processes
			continue
		case at == nil:
			to = &remote
		}
		to.records, to.indexes = append(to.records, m), append(to.indexes, i)
	}
	if len(local.records)+len(remote.records) == 0 {
		return nil
	}
	call := &relayCall{deadline: time.Now().Add(relayPatience), done: make(chan struct{}), committed: make([]bool, len(messages))}
	r.from.member.wg.Add(1)
	r.calls.run(ctx, func() {
		defer r.from.member.wg.Done()
		defer close(call.done)
		// The call may outlast the wait for it. A late result is ignored, and the receiver drops the copy from the log.
		ctx, cancel := context.WithTimeout(ctx, relayTimeout)
		defer cancel()
		var wg sync.WaitGroup
		if len(local.records) > 0 {
			wg.Go(func() {
				_, declined, _ := p.Submit(ctx, 0, local.records...) // after an error, declined is empty
				for i, no := range declined {
					call.committed[local.indexes[i]] = !no
				}
			})
		}
		if len(remote.records) > 0 {
			for i, yes := range p.cfg.Relay(ctx, remote.records) {
				call.committed[remote.indexes[i]] = yes
			}
		}
		wg.Wait()
	})
	return call
}

// wait returns the messages that their receivers have not committed, in their original order. call is the result of
// start for those messages.
func (r *relay) wait(call *relayCall, messages []logrecord.Record) (rest []logrecord.Record) {
	if call == nil {
		return messages
	}
	ended := r.await(call)
	if !ended { // call.committed is still being written, so all messages count as unconfirmed
		return messages
	}
	for i, m := range messages {
		if !call.committed[i] {
			rest = append(rest, m)
		}
	}
	return rest
}

// await reports whether call ends before its deadline, and before a pause.
func (r *relay) await(call *relayCall) bool {
	// A call that has ended counts, even if its deadline has passed since or a pause has begun.
	select {
	case <-call.done:
		return true
	default:
	}
	timer := time.NewTimer(time.Until(call.deadline))
	defer timer.Stop()
	for !r.isPaused() {
		select {
		case <-call.done:
			return true
		case <-timer.C:
			r.pause() // which also ends this loop
		case <-r.paused: // the signal may be left over from an earlier pause, so the loop checks again
		}
	}
	return false
}

// pause sends the messages of the next relayPause through the log, including those whose calls are in progress.
func (r *relay) pause() {
	resume := time.Now().Add(relayPause)
	r.resume.Store(&resume)
	supervise.Signal(r.paused)
}

func (r *relay) isPaused() bool {
	resume := r.resume.Load()
	return resume != nil && time.Now().Before(*resume)
}
