package dispatch

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// traffic counts finished calls for the portal, whose charts must work without a metrics system. The message
// rkcy.admin.v1.EdgeTraffic describes the counters.
type traffic struct {
	codes     [codes.Unauthenticated + 1]atomic.Uint64
	durations [37]atomic.Uint64 // up to about a minute
	// methods does not change once the gateway serves.
	methods []*methodTraffic
}

// methodTraffic counts the finished calls of one method.
type methodTraffic struct {
	name             string
	requests, errors atomic.Uint64
	// lastCall is a Unix time in seconds.
	lastCall atomic.Int64
}

// addMethod includes a method in the result of Gateway.Traffic.
func (t *traffic) addMethod(m *Method) {
	withoutPackage := m.Name[max(strings.LastIndexByte(m.Name, '.'), 0)+1:] // gossip has little room
	m.traffic.name = strings.Replace(withoutPackage, "/", ".", 1)
	if m.Input == nil { // an application's HTTP route, whose pattern has no package
		m.traffic.name = m.ShortName
	}
	t.methods = append(t.methods, &m.traffic)
}

func (m *methodTraffic) add(code codes.Code, at time.Time) {
	m.requests.Add(1)
	if code != codes.OK {
		m.errors.Add(1)
	}
	m.lastCall.Store(at.Unix()) //nolint:forbidigo // a reading of the clock
}

func (t *traffic) addDuration(d time.Duration) {
	const firstBound = 250 * time.Microsecond
	bucket := int(math.Ceil(2 * math.Log2(float64(max(d, firstBound))/float64(firstBound))))
	t.durations[min(bucket, len(t.durations)-1)].Add(1)
}

func (t *traffic) report() *adminv1.EdgeTraffic {
	now := time.Now()
	out := &adminv1.EdgeTraffic{TimeMs: now.UnixMilli()}
	for i := range t.codes {
		out.Codes = append(out.Codes, t.codes[i].Load())
	}
	for i := range t.durations {
		out.Durations = append(out.Durations, t.durations[i].Load())
	}
	for _, m := range t.methods {
		// A method that was busy long ago would keep the current ones out of the gossip message.
		if now.Sub(time.Unix(m.lastCall.Load(), 0)) < time.Minute {
			out.Methods = append(out.Methods, &adminv1.MethodTraffic{Name: m.name, Requests: m.requests.Load(), Errors: m.errors.Load()})
		}
	}
	slices.SortFunc(out.Methods, func(a, b *adminv1.MethodTraffic) int { return cmp.Compare(b.GetRequests(), a.GetRequests()) })
	return out
}
