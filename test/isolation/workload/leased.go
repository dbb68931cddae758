package workload

import (
	"context"
	"math/rand/v2"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/processor"
)

// leasedPace is the pause between two direct reads, which would otherwise outnumber the transactions by far.
const leasedPace = 5 * time.Millisecond

// readLeased reads hot instances under their owners' leases until ctx is done, and returns how many reads have succeeded.
// It asks a random processor of this process, so former owners are asked too.
func (c *client) readLeased(ctx context.Context, cl *cluster) (served int, _ error) {
	for supervise.Sleep(ctx, leasedPace) == nil {
		o := c.pick(concerns[c.rng.IntN(len(concerns))])
		began := c.recorder.Now()
		found, err := cl.anyProcessor(c.rng).Read(ctx, processor.Read{Concern: o.Concern, Keys: []string{o.Key}})
		if err != nil {
			return served, err
		}
		if found[0].Err != nil {
			continue
		}
		m := newInstance()
		if err := proto.Unmarshal(found[0].Instance.GetValue(), m); err != nil {
			return served, err
		}
		read := readOf(o)
		read.Seen, err = seen(m)
		if err != nil {
			return served, err
		}
		c.recorder.AddRead(c.id, began, read)
		served++
	}
	return served, nil
}

// anyProcessor returns one of the processors that have been started in this process. It is safe for concurrent use.
func (c *cluster) anyProcessor(rng *rand.Rand) *processor.Processor {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.started[rng.IntN(len(c.started))]
}
