package platformtest

import "github.com/twmb/franz-go/pkg/kmsg"

// Requests returns the requests that the first node has sent on each of its open connections to the broker.
func (p *Platform) Requests() map[string]map[kmsg.Key]int { return p.links.Requests(p.edge.client) }
