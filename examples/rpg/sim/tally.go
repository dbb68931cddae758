package sim

import (
	"slices"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// tally contains the counts of one runner, or of all.
type tally struct {
	outcomes  [3]int
	latencies map[string][]time.Duration // successful requests only, by kind
}

func (t *tally) add(request string, how outcome, took time.Duration) {
	t.outcomes[how]++
	if how == ok {
		if t.latencies == nil {
			t.latencies = map[string][]time.Duration{}
		}
		t.latencies[request] = append(t.latencies[request], took)
	}
}

func (t *tally) merge(o tally) {
	for i, n := range o.outcomes {
		t.outcomes[i] += n
	}
	for request, l := range o.latencies {
		if t.latencies == nil {
			t.latencies = map[string][]time.Duration{}
		}
		t.latencies[request] = append(t.latencies[request], l...)
	}
}

// Latency summarizes response times in ms.
type Latency struct {
	Count int     `json:"count"`
	P50   float64 `json:"p50_ms"`
	P90   float64 `json:"p90_ms"`
	P99   float64 `json:"p99_ms"`
	Max   float64 `json:"max_ms"`
}

func latency(l []time.Duration) Latency {
	if len(l) == 0 {
		return Latency{}
	}
	slices.Sort(l)
	at := func(percent int) float64 {
		// Use the nearest-rank percentile.
		i := max((len(l)*percent+99)/100, 1) - 1
		return float64(l[i].Microseconds()) / 1000
	}
	return Latency{Count: len(l), P50: at(50), P90: at(90), P99: at(99), Max: at(100)}
}

// outcomeOf classifies a request by its error. It returns the outcome "refused" only if the operation
// certainly had no effect and never will.
func outcomeOf(err error) outcome {
	if err == nil {
		return ok
	}
	s := status.Convert(err)
	said := false // whether the error came from the platform, not from the client library
	for _, d := range s.Details() {
		info, is := d.(*errdetails.ErrorInfo)
		if is && info.GetMetadata()[errdetail.Outcome] == errdetail.OutcomeUnknown {
			return unknown
		}
		said = said || is
	}
	switch s.Code() {
	case codes.InvalidArgument, codes.NotFound, codes.AlreadyExists, codes.FailedPrecondition, codes.ResourceExhausted, codes.Aborted,
		codes.OutOfRange, codes.PermissionDenied, codes.Unauthenticated, codes.Unimplemented:
		return refused
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled:
		// From the client library, these codes mean that the outcome is unknown.
		if said {
			return refused
		}
		return unknown
	default:
		return unknown
	}
}
