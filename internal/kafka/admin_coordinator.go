package kafka

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
)

// coordinatorTimeout is the library's timeout for requests to a group coordinator. Never pass the context's
// deadline instead: if the coordinator is found after the request has expired, the library uses the request
// after freeing it (rd_kafka_admin_coord_request). The value is the maximum that the library accepts.
const coordinatorTimeout = time.Hour

// coordinatorBackoff is the time between attempts to reach a group coordinator that is moving or loading.
const coordinatorBackoff = 50 * time.Millisecond

// coordinatorClient is the client that an Admin uses for requests to group coordinators.
//
// librdkafka caches the coordinator of each group. Up to at least 2.15, an admin request that fails with
// NOT_COORDINATOR does not evict the entry, and every attempt postpones its expiry. While the former coordinator
// is up, all requests for the group would therefore fail. The only way to clear the cache is to replace the client.
type coordinatorClient struct {
	// admin is the parent Admin itself, until the first replacement.
	admin *Admin
	// requests counts the requests in progress.
	requests sync.WaitGroup
}

// coordinatorRequest sends a request to a group's coordinator. It must be safe to repeat.
type coordinatorRequest func(context.Context, *kafka.AdminClient) error

// askCoordinator calls request until the coordinator responds or ctx is done, for at most 30 s.
func (a *Admin) askCoordinator(ctx context.Context, request coordinatorRequest) error {
	ctx, cancel := context.WithTimeout(ctx, timeout(ctx))
	defer cancel()
	for {
		a.mu.Lock()
		c := a.coordinators
		c.requests.Add(1)
		a.mu.Unlock()
		err := c.repeatUnanswered(ctx, request)
		c.requests.Done()

		e, ok := errors.AsType[kafka.Error](err)
		// Even with coordinatorTimeout, the library can report a timeout while ctx still has time left.
		if !ok || !isLeaderChange(e) && !isCoordinatorChange(e) && e.Code() != kafka.ErrTimedOut {
			return err
		}
		if e.Code() == kafka.ErrNotCoordinator {
			if err := a.forgetCoordinators(c); err != nil {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return errors.Join(ctx.Err(), err)
		case <-time.After(coordinatorBackoff):
		}
	}
}

// repeatUnanswered calls request again, at growing intervals, while it gets no response. librdkafka looks for a
// coordinator only a few times, within about a second, and then leaves the request waiting. A new cluster or a
// broker failure can take longer.
func (c *coordinatorClient) repeatUnanswered(ctx context.Context, request coordinatorRequest) error {
	for wait := 2 * time.Second; ; wait *= 2 {
		attempt, cancel := context.WithTimeout(ctx, wait)
		err := request(attempt, c.admin.a)
		cancel()
		if ctx.Err() != nil || !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
	}
}

// forgetCoordinators replaces a client whose cache is stale, unless another request has already done so.
func (a *Admin) forgetCoordinators(stale *coordinatorClient) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.coordinators != stale {
		return nil
	}
	fresh, err := NewAdmin(a.cfg)
	if err != nil {
		return err
	}
	a.coordinators = &coordinatorClient{admin: fresh}
	a.closeCoordinatorClient(stale)
	return nil
}

// closeCoordinatorClient closes c in the background, after its requests have returned.
func (a *Admin) closeCoordinatorClient(c *coordinatorClient) {
	if c.admin != a {
		a.wg.Go(func() {
			c.requests.Wait()
			c.admin.Close()
		})
	}
}

// isCoordinatorChange reports whether e is a transient error of the kind seen while a group's
// coordinator moves or loads.
func isCoordinatorChange(e kafka.Error) bool {
	switch e.Code() {
	case kafka.ErrNotCoordinator, kafka.ErrCoordinatorNotAvailable, kafka.ErrCoordinatorLoadInProgress:
		return true
	default:
		return false
	}
}
