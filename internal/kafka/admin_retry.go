package kafka

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

const (
	// firstAttempt and longestAttempt bound the time that retry waits for the response to one attempt.
	firstAttempt, longestAttempt = 2 * time.Second, 10 * time.Second
	// retryBackoff is the time between attempts.
	retryBackoff = 20 * time.Millisecond
)

// retry calls request until it succeeds, it fails with an error that is not transient, or ctx is done, for at most
// 30 s. An abandoned attempt can still take effect later, so requests that create, alter or delete topics must not
// be retried.
//
// librdkafka sends an admin request to the leader, coordinator or controller that it has cached. If that broker is
// dead, the request waits for it until it times out, even after another broker has taken over. So retry abandons
// an attempt that gets no response, and calls refresh, if not nil, to update the cache before the next one. Each
// attempt may take a second longer than the last, so that a slow broker can still respond.
func (a *Admin) retry(ctx context.Context, request, refresh func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout(ctx))
	defer cancel()
	for wait := firstAttempt; ; {
		attempt, cancel := context.WithTimeout(ctx, wait)
		err := request(attempt)
		cancel()
		if isUnanswered(err) {
			wait = min(wait+time.Second, longestAttempt)
			a.cfg.Security.Tokens.reject() // most admins read no events, so silence is all that they see of a rejection
		} else if e, ok := errors.AsType[kafka.Error](err); !ok || !isLeaderChange(e) && !isCoordinatorChange(e) {
			return err
		}
		if supervise.Sleep(ctx, retryBackoff) != nil {
			if errors.Is(err, ctx.Err()) {
				return err
			}
			return errors.Join(ctx.Err(), err)
		}
		if refresh != nil {
			if err := refresh(ctx); err != nil {
				return err
			}
		}
	}
}

// isUnanswered reports whether err means that an attempt got no response in time.
func isUnanswered(err error) bool {
	e, ok := errors.AsType[kafka.Error](err)
	return errors.Is(err, context.DeadlineExceeded) || ok && e.Code() == kafka.ErrTimedOut
}

// askLeaders retries a request to the leaders of the given partitions.
func (a *Admin) askLeaders(ctx context.Context, tps []logrecord.TopicPartition, request func(context.Context) error) error {
	if err := a.locate(ctx, tps); err != nil {
		return err
	}
	err := a.retry(ctx, request, func(ctx context.Context) error {
		a.forgetLeaders(tps)
		return a.locate(ctx, tps)
	})
	if err != nil {
		a.forgetLeaders(tps)
	}
	return err
}

// askController retries a request that the library sends to the controller. With KRaft, the metadata
// names a random broker as the controller.
func askController[T any](ctx context.Context, a *Admin, request func(context.Context) (T, error)) (result T, err error) {
	err = a.retry(ctx, func(ctx context.Context) (err error) {
		result, err = request(ctx)
		return err
	}, func(ctx context.Context) error {
		_, err := a.metadata(ctx, nil, false)
		return err
	})
	return result, err
}

// coordinatorTimeout is the library's timeout for requests to a group coordinator. Never pass the context's
// deadline instead: if the coordinator is found after the request has expired, the library uses the request
// after freeing it (rd_kafka_admin_coord_request). The value is the maximum that the library accepts.
const coordinatorTimeout = time.Hour

// coordinatorWarmUp is the time for which a new coordinatorClient is kept after a request was abandoned. It may still
// be connecting, and on a slow network a caller with a short deadline would otherwise never get a response.
const coordinatorWarmUp = 5 * time.Second

// coordinatorClient is the client that an Admin uses for requests to group coordinators.
//
// librdkafka caches the coordinator of each group. Up to at least 2.15, an admin request does not evict the entry if
// it fails with NOT_COORDINATOR or if the cached broker is dead, and every attempt postpones its expiry. All requests
// for the group would therefore fail or hang. The only way to clear the cache is to replace the client.
// Closing it also discards abandoned requests, which would otherwise outlive coordinatorTimeout.
type coordinatorClient struct {
	admin *Admin
	// requests counts the requests in progress.
	requests sync.WaitGroup
	// warm is set once the client has had a response.
	warm atomic.Bool
}

// askCoordinator retries a request to a group's coordinator.
func (a *Admin) askCoordinator(ctx context.Context, request func(context.Context, *kafka.AdminClient) error) error {
	return explainCoordinator(a.retry(ctx, func(ctx context.Context) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		c, err := a.acquireCoordinatorClient(ctx)
		if err != nil {
			return err
		}
		defer c.requests.Done()
		err = request(ctx, c.admin.a)
		drop := func() {
			a.mu.Lock()
			defer a.mu.Unlock()
			a.dropCoordinatorClient(c)
		}
		// Drop the client here instead of before the next attempt, because the caller may have no time for one.
		abandoned := isUnanswered(err) || errors.Is(err, context.Canceled)
		switch e, ok := errors.AsType[kafka.Error](err); {
		case abandoned && !c.warm.Load():
			time.AfterFunc(coordinatorWarmUp, drop)
		case abandoned || ok && e.Code() == kafka.ErrNotCoordinator:
			drop()
		default:
			c.warm.Store(true)
		}
		return err
	}, nil))
}

// explainCoordinator adds the likely cause to the timeout of a request to a group's coordinator. The library keeps
// looking for a coordinator that does not exist, and never reports why.
func explainCoordinator(err error) error {
	if !isUnanswered(err) {
		return err
	}
	return fmt.Errorf("the group's coordinator did not respond, so check that the brokers with the replicas of %s are running: %w",
		OffsetsTopic, err)
}

// acquireCoordinatorClient returns the current coordinatorClient, which it creates if there is none. The caller must
// call Done on its requests field.
func (a *Admin) acquireCoordinatorClient(ctx context.Context) (*coordinatorClient, error) {
	a.mu.Lock()
	if c := a.coordinators; c != nil {
		c.requests.Add(1)
		a.mu.Unlock()
		return c, nil
	}
	a.mu.Unlock()

	cfg := a.cfg
	cfg.Bootstrap = a.knownBrokers(ctx) // the configured ones may all be dead
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.coordinators == nil { // unless a concurrent request has created one
		admin, err := newQuietAdmin(cfg)
		if err != nil {
			return nil, err
		}
		a.coordinators = &coordinatorClient{admin: admin}
	}
	a.coordinators.requests.Add(1)
	return a.coordinators, nil
}

// knownBrokers returns a comma-separated list of the bootstrap brokers, followed by those in the cluster's metadata
// if that arrives within 500 ms.
func (a *Admin) knownBrokers(ctx context.Context) string {
	addrs := []string{a.cfg.Bootstrap}
	if meta, err := a.a.GetMetadata(nil, false, int(quantity.CeilMs(min(timeout(ctx), 500*time.Millisecond)))); err == nil {
		for _, b := range meta.Brokers {
			addrs = append(addrs, net.JoinHostPort(b.Host, strconv.Itoa(b.Port)))
		}
	}
	return strings.Join(addrs, ",")
}

// dropCoordinatorClient closes c in the background, after its requests have returned. It does nothing unless c is the
// current client. The caller must hold a.mu.
func (a *Admin) dropCoordinatorClient(c *coordinatorClient) {
	if c == nil || c != a.coordinators {
		return
	}
	a.coordinators = nil
	a.wg.Go(func() {
		c.requests.Wait()
		c.admin.Close()
	})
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
		kafka.ErrOffsetNotAvailable, kafka.ErrReplicaNotAvailable, kafka.ErrTransport, kafka.ErrDestroyBroker:
		return true
	default:
		return false
	}
}
