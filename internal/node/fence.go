package node

import (
	"context"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// errFenced is why a node ends that others did not wait for any longer.
func errFenced() error {
	return txn.Errorf(errcode.FailedPrecondition, "this process did not acknowledge a version of the platform in time, so it was fenced: what it submits is refused, and others take over its partitions; it has to start again")
}

// errLagging is why a node ends that has missed what others can read.
func errLagging(next int64, since time.Duration) error {
	return txn.Errorf(errcode.FailedPrecondition, "this process has not taken in what is before offset %d of the platform topic for %v, though it can be read, so it does not know what is published or paused; it has to start again",
		next, since.Round(time.Second))
}

// leave ends the work of the node; the first reason counts.
func (p *presence) leave(reason error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.why == nil {
		p.why = reason
		close(p.out)
	}
}

// reason is why the node ends; nil if it does not.
func (p *presence) reason() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.why
}

// drain waits for the parts of a node; of one that is fenced, some may hang.
func (p *presence) drain(parts *sync.WaitGroup, session time.Duration) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		parts.Wait()
	}()
	select {
	case <-done:
		return
	case <-p.out:
	}
	select {
	case <-done:
	case <-time.After(2 * session): // its sessions are over by then
	}
}

// beMember keeps the session of the node. Brokers that do not allow one of that length
// never will, so the node ends.
func (p *presence) beMember(ctx context.Context) error {
	err := p.member.Run(ctx)
	if txn.CodeOf(err) == errcode.InvalidArgument {
		p.leave(err)
		<-ctx.Done()
		return nil
	}
	return err
}

// serveUntilFenced is what a node without an edge does. It returns nil once ctx has
// ended.
func (n *Node) serveUntilFenced(ctx context.Context, parts *sync.WaitGroup) error {
	serving, stop := context.WithCancel(ctx)
	defer stop()
	parts.Go(func() { n.becomeReady(serving) })
	select {
	case <-ctx.Done():
		return nil
	case <-n.presence.out:
		return n.presence.reason()
	}
}

// minLag is for how long a node with short sessions may be busy with something
// else.
const minLag = 10 * time.Second

// watchLag ends the node when the watch of the platform topic lags behind what can be
// read, for three times the session time-out and 10 s at least: a process that does not hear must not
// go on, and nobody else can tell it. It looks by connections of its own.
func (p *presence) watchLag(ctx context.Context, cfg *Config) error {
	select {
	case <-p.announced:
	case <-ctx.Done():
		return nil
	}
	admin, err := kafka.NewAdmin(cfg.log())
	if err != nil {
		return err
	}
	defer admin.Close()
	detector := lagDetector{limit: max(3*cfg.SessionTimeout, minLag)}
	topic := record.TopicPartition{Topic: cfg.Platform.Names().PlatformTopic()}
	tick := time.NewTicker(cfg.SessionTimeout / 2)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		asking, cancel := context.WithTimeout(ctx, cfg.SessionTimeout)
		ends, err := admin.EndOffsets(asking, []record.TopicPartition{topic})
		cancel()
		if err != nil {
			continue // not the node's fault
		}
		if err := detector.check(p.state.Load().Next, ends[topic], time.Now()); err != nil && ctx.Err() == nil {
			cfg.Logger.Error("the process no longer receives the platform topic", "error", err)
			p.leave(err)
			return nil
		}
	}
}

// lagDetector finds out whether the node keeps up with the platform topic.
type lagDetector struct {
	limit time.Duration
	// behind is the offset up to which the node has not taken in what can be read
	// since a time; 0: it has.
	behind int64
	since  time.Time
}

// check compares the offset up to which the topic was read with its end. An error says
// that the node has lagged behind for longer than the limit.
func (d *lagDetector) check(read, end int64, now time.Time) error {
	if read >= d.behind {
		d.behind = 0
	}
	switch waited := now.Sub(d.since); {
	case d.behind > 0 && waited > d.limit:
		return errLagging(d.behind, waited)
	case d.behind == 0 && end > read:
		d.behind, d.since = end, now
	}
	return nil
}
