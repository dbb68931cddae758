package kafka

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/record"
)

const (
	// firstAttempt and longestAttempt bound the time that retry waits for the response to one attempt.
	firstAttempt, longestAttempt = 2 * time.Second, 10 * time.Second
	// retryBackoff is the time between attempts.
	retryBackoff = 20 * time.Millisecond
)

// retry calls request until it succeeds, it fails with an error that is not transient, or ctx is done. The request
// must be safe to repeat.
//
// librdkafka sends an admin request to the leader, coordinator or controller that it has cached. If that broker is
// dead, the request waits for it until it times out, even after another broker has taken over. So retry abandons
// an attempt that gets no response, and calls refresh to update the cache before the next one. Each attempt may take
// a second longer than the last, so that a slow broker can still respond.
func retry(ctx context.Context, request func(context.Context) error, refresh func(cause error) error) error {
	for wait := firstAttempt; ; {
		attempt, cancel := context.WithTimeout(ctx, wait)
		err := request(attempt)
		cancel()
		if isUnanswered(err) {
			wait = min(wait+time.Second, longestAttempt)
		} else if e, ok := errors.AsType[kafka.Error](err); !ok || !isLeaderChange(e) && !isCoordinatorChange(e) {
			return err
		}
		select {
		case <-ctx.Done():
			if errors.Is(err, ctx.Err()) {
				return err
			}
			return errors.Join(ctx.Err(), err)
		case <-time.After(retryBackoff):
		}
		if err := refresh(err); err != nil {
			return err
		}
	}
}

// isUnanswered reports whether err means that an attempt got no response in time.
func isUnanswered(err error) bool {
	e, ok := errors.AsType[kafka.Error](err)
	return errors.Is(err, context.DeadlineExceeded) || ok && e.Code() == kafka.ErrTimedOut
}

// askLeaders retries a request to the leaders of the given partitions.
func (a *Admin) askLeaders(ctx context.Context, tps []record.TopicPartition, request func(context.Context) error) error {
	if err := a.locate(ctx, tps); err != nil {
		return err
	}
	err := retry(ctx, request, func(error) error {
		a.forgetLeaders(tps)
		return a.locate(ctx, tps)
	})
	if err != nil {
		a.forgetLeaders(tps)
	}
	return err
}

// askController retries a request that the library sends to the controller, for at most 30 s. With KRaft, the
// metadata names a random broker as the controller.
func askController[T any](ctx context.Context, a *Admin, request func(context.Context) (T, error)) (result T, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout(ctx))
	defer cancel()
	err = retry(ctx, func(ctx context.Context) (err error) {
		result, err = request(ctx)
		return err
	}, func(error) error {
		_, err := a.metadata(ctx, false)
		return err
	})
	return result, err
}

// coordinatorTimeout is the library's timeout for requests to a group coordinator. Never pass the context's
// deadline instead: if the coordinator is found after the request has expired, the library uses the request
// after freeing it (rd_kafka_admin_coord_request). The value is the maximum that the library accepts.
const coordinatorTimeout = time.Hour

// coordinatorClient is the client that an Admin uses for requests to group coordinators.
//
// librdkafka caches the coordinator of each group. Up to at least 2.15, an admin request does not evict the entry if
// it fails with NOT_COORDINATOR or if the cached broker is dead, and every attempt postpones its expiry. All requests
// for the group would therefore fail or hang. The only way to clear the cache is to replace the client.
type coordinatorClient struct {
	// admin is the parent Admin itself, until the first replacement.
	admin *Admin
	// requests counts the requests in progress.
	requests sync.WaitGroup
}

// coordinatorRequest sends a request to a group's coordinator. It must be safe to repeat.
type coordinatorRequest func(context.Context, *kafka.AdminClient) error

// askCoordinator retries a request to a group's coordinator, for at most 30 s.
func (a *Admin) askCoordinator(ctx context.Context, request coordinatorRequest) error {
	ctx, cancel := context.WithTimeout(ctx, timeout(ctx))
	defer cancel()
	var c *coordinatorClient // the client of the last attempt
	return retry(ctx, func(ctx context.Context) error {
		a.mu.Lock()
		c = a.coordinators
		c.requests.Add(1)
		a.mu.Unlock()
		defer c.requests.Done()
		return request(ctx, c.admin.a)
	}, func(cause error) error {
		if e, ok := errors.AsType[kafka.Error](cause); isUnanswered(cause) || ok && e.Code() == kafka.ErrNotCoordinator {
			return a.forgetCoordinators(c)
		}
		return nil
	})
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

// isLeaderChange reports whether e is a transient error of the kind seen while a partition's leader
// changes.
func isLeaderChange(e kafka.Error) bool {
	switch e.Code() {
	case kafka.ErrNotLeaderForPartition, kafka.ErrLeaderNotAvailable, kafka.ErrFencedLeaderEpoch, kafka.ErrUnknownLeaderEpoch,
		kafka.ErrOffsetNotAvailable, kafka.ErrReplicaNotAvailable, kafka.ErrTransport:
		return true
	default:
		return false
	}
}
