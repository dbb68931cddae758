package faults

import (
	"context"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

const (
	// maxAttempts is the maximum number of times that a client sends a request with an idempotency
	// key while the outcome remains unknown.
	maxAttempts = 4
	// A client repeats one in every repeatOneIn requests, on average, even though it has already
	// received the response.
	repeatOneIn = 8
	// replaySample is the approximate number of operations that load.replay resends after the faults have ended,
	// in addition to the operations whose outcome was unknown at some point.
	replaySample = 200
)

// newIdempotencyKey returns the idempotency key for a client's next request. Half of the clients
// use UUIDv7 keys, a quarter use keys without a timestamp, and a quarter use no key, because the
// platform handles each case with different code.
func (l *load) newIdempotencyKey(client int) string {
	switch {
	case l.keyless || client%4 == 3:
		return ""
	case client%4 == 2:
		return "order-" + uuid.NewString()
	default:
		return uuid.Must(uuid.NewV7()).String()
	}
}

// response summarizes a response that the platform stores with an idempotency key.
type response struct {
	code codes.Code
	// text is the error message, or a hash of the result.
	text string
}

// send makes one attempt at an operation that has an idempotency key. stored reports whether the
// response is final, meaning that the platform must return it for every retry. Final responses are
// appended to o.responses.
func (l *load) send(c grpc.ClientConnInterface, o *operation) (result [][]string, stored bool, err error) {
	result, err = call(metadata.AppendToOutgoingContext(context.Background(), edge.IdempotencyKey, o.key), c, o.steps)
	r := response{status.Code(err), status.Convert(err).Message()}
	if err == nil {
		r.text = fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, result)))[:16]
	}
	stored = r.code == codes.OK || r.code == codes.FailedPrecondition
	l.mu.Lock()
	defer l.mu.Unlock()
	o.attempts++
	if stored {
		o.responses = append(o.responses, r)
	}
	return result, stored, err
}

// doKeyed runs an operation with an idempotency key, and retries it through any edge while its
// outcome is unknown and ctx is not done. It returns an error only for an invalid response.
func (l *load) doKeyed(ctx context.Context, client int, rng *rand.Rand, key string, steps []step) (*operation, error) {
	o := l.begin(steps)
	o.key = key
	pending := l.recorder.Begin(client, recorded(o)...)
	result, stored, err := l.send(l.keyedEdge(rng), o)
	outcome, unexpected := isolation.OutcomeOf(err)
	for n := 1; outcome == isolation.Unknown && unexpected == nil && !stored && n < maxAttempts && ctx.Err() == nil; n++ {
		time.Sleep(rest)
		var retryErr error
		result, stored, retryErr = l.send(l.keyedEdge(rng), o)
		// Keep the original error unless the retry's response is final or invalid. Even if the
		// retry had no effect, an earlier attempt may have committed.
		if _, unexpected = isolation.OutcomeOf(retryErr); stored || unexpected != nil {
			err = retryErr
		}
	}
	if err := l.finish(o, pending, result, err); err != nil {
		return o, err
	}
	if stored && rng.IntN(repeatOneIn) == 0 {
		_, _, err := l.send(l.keyedEdge(rng), o)
		return o, unexpectedError(o, err)
	}
	return o, nil
}

// replay resends operations that have an idempotency key, once the faults have ended, and retries
// each until it gets a final response. It resends every operation whose outcome was unknown at some
// point, and a sample of the others.
func (l *load) replay(edges []*process) (replayed int) {
	l.t.Helper()
	var group errgroup.Group
	group.SetLimit(clients)
	deadline := time.Now().Add(patience)
	for i, o := range l.ops {
		retried := o.attempts > len(o.responses) && o.outcome != isolation.Failed
		if o.key == "" || !retried && (len(o.responses) == 0 || i%(len(l.ops)/replaySample+1) != 0) {
			continue
		}
		replayed++
		c := edges[replayed%len(edges)].connect()
		group.Go(func() error {
			for ; ; time.Sleep(rest) {
				_, stored, err := l.send(c, o)
				if unexpected := unexpectedError(o, err); stored || unexpected != nil {
					return unexpected
				}
				if time.Now().After(deadline) {
					return fmt.Errorf("operation %d with key %s has no response after %v: %w", o.number, o.key, patience, err)
				}
			}
		})
	}
	if err := group.Wait(); err != nil {
		l.t.Error(err)
	}
	return replayed
}

// finalOutcome returns the outcome of an operation. If the outcome was unknown at first, the
// response that a later replay received determines it.
func (o *operation) finalOutcome() isolation.Outcome {
	switch {
	case o.outcome != isolation.Unknown || len(o.responses) == 0:
		return o.outcome
	case o.responses[0].code == codes.OK:
		return isolation.OK
	default:
		return isolation.Failed
	}
}
