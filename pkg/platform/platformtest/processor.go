package platformtest

import (
	"context"
	"fmt"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/node"
)

// sendTimeout is the time after which a processor that cannot reach the broker abandons a commit.
const sendTimeout = 3 * time.Second

// firstEdge is the Kafka client ID of the node that has the storage role and serves Platform.Conn.
const firstEdge = "edge"

// member is a running node.
type member struct {
	p      *Platform
	node   *node.Node
	client string // Kafka client ID
	cancel context.CancelFunc
	done   chan error
	ended  bool
	killed bool // the test killed the node, so the error with which it exits is ignored
}

// start runs a node until the test ends.
func (p *Platform) start(client string, roles node.Roles, app node.Application) *member {
	p.t.Helper()
	cfg := p.platform.Clone()
	cfg.Kafka.Extra = map[string]string{"client.id": client}
	settings := node.Config{
		Application: app, Platform: cfg, Roles: roles, StartTimeout: p.cfg.Timeout,
		OpenTarget: p.openTarget, DevTokens: p.tokens, DevelopmentDir: p.dir, Logger: p.logger.With("node", client),
	}.WithTestTimeouts()
	// Only a node that the test can freeze or kill needs short timeouts, which a busy machine may exceed too.
	if client != firstEdge {
		settings.SessionTimeout, settings.SendTimeout = p.cfg.SessionTimeout, sendTimeout
	}
	if p.cfg.Clock != nil {
		settings.Now = p.cfg.Clock.Now
	}
	n, err := node.New(settings)
	if err != nil {
		p.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(p.t.Context()))
	m := &member{p: p, node: n, client: client, cancel: cancel, done: make(chan error, 1)}
	go func() { m.done <- n.Run(ctx) }()
	p.t.Cleanup(m.stop)
	return m
}

// await waits until the node is ready.
func (m *member) await() {
	m.p.t.Helper()
	select {
	case <-m.node.Ready():
	case err := <-m.done:
		m.ended = true
		m.p.t.Fatalf("%s exited before it was ready: %v", m.client, err)
	case <-time.After(m.p.cfg.Timeout):
		m.p.t.Fatalf("%s is not ready after %v", m.client, m.p.cfg.Timeout)
	}
}

func (m *member) stop() {
	m.p.t.Helper()
	m.p.links.Release(m.client)
	m.cancel()
	if m.ended {
		return
	}
	m.ended = true
	select {
	case err := <-m.done:
		if err != nil && !m.killed {
			m.p.t.Errorf("%s: %v", m.client, err)
		}
	case <-time.After(m.p.cfg.Timeout):
		m.p.t.Errorf("%s has not stopped after %v", m.client, m.p.cfg.Timeout)
	}
}

// Processor is a node that runs only the processor role. Its methods must be called from the test's
// goroutine.
type Processor struct{ m *member }

// startProcessors starts the processors of the configuration.
func (p *Platform) startProcessors() {
	p.t.Helper()
	for i := range p.cfg.Processors {
		if i == p.cfg.ActiveProcessors {
			p.awaitOwners() // a standby that joined the group earlier could become active instead
		}
		p.newProcessor()
	}
}

// awaitOwners waits until each of the first processors owns partitions. A processor can be ready before the group has
// moved its share to it, and a test that killed it then would test nothing.
func (p *Platform) awaitOwners() {
	p.t.Helper()
	p.await("start", func(context.Context) (string, error) {
		for _, x := range p.Processors[:min(len(p.Processors), p.cfg.ActiveProcessors)] {
			select {
			case err := <-x.m.done:
				x.m.ended = true
				return "", fmt.Errorf("%s has exited: %w", x.m.client, err)
			default:
			}
			if status, _ := x.m.node.ProcessorStatus(); status.Partitions == 0 {
				return x.m.client + " owns no partitions", nil
			}
		}
		return "", nil
	})
}

// StartProcessor starts an additional processor, and waits until it is ready. It takes over partitions if fewer than
// Config.ActiveProcessors are running, and is a standby otherwise.
func (p *Platform) StartProcessor() *Processor {
	p.t.Helper()
	x := p.newProcessor()
	x.m.await()
	return x
}

func (p *Platform) newProcessor() *Processor {
	p.t.Helper()
	p.started++
	x := &Processor{p.start(processorName(p.started), node.Roles{Processor: true}, p.application)}
	p.Processors = append(p.Processors, x)
	return x
}

// Freeze blocks all traffic between the processor and the broker. After two session timeouts, other
// processors take over its partitions.
func (x *Processor) Freeze() { x.m.p.links.Hold(x.m.client) }

// Thaw releases the blocked traffic. If the processor has been replaced in the meantime, its late
// writes have no effect.
func (x *Processor) Thaw() { x.m.p.links.Release(x.m.client) }

// Kill simulates a crash by freezing the processor permanently, so its pending writes are lost. The
// node is stopped when the test ends.
func (x *Processor) Kill() {
	x.m.killed = true // a node that is disconnected for long exits with an error
	x.Freeze()
}

// Stop shuts the processor down gracefully. It finishes its current work, and other processors take
// over immediately.
func (x *Processor) Stop() {
	x.m.p.t.Helper()
	x.m.stop()
}

// PauseBroker blocks all traffic to and from the broker until ResumeBroker is called.
func (p *Platform) PauseBroker() { p.links.Hold("") }

// ResumeBroker releases the traffic that PauseBroker blocked.
func (p *Platform) ResumeBroker() { p.links.Release("") }
