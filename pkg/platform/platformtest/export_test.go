package platformtest

import "github.com/twmb/franz-go/pkg/kmsg"

// Requests returns the requests that the first node has sent on each of its open connections to the broker.
func (p *Platform) Requests() map[string]map[kmsg.Key]int { return p.links.Requests(p.edge.client) }

// Hops returns the number of visits that the separate processors have sent to each other.
func (p *Platform) Hops() (n uint64) {
	for _, x := range p.Processors {
		status, _ := x.m.node.ProcessorStatus()
		n += status.Stats.Hops
	}
	return n
}
