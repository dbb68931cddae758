package submit

import (
	"cmp"
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// connectTimeout limits the time for which Connect waits for the response topic.
const connectTimeout = 15 * time.Second

// Connect opens and runs a session for one command or request of an operator, and returns its client, which has a
// random EdgeID. The session reads responses until ctx is done or closeClient is called.
func Connect(ctx context.Context, cfg Config) (client *txnsubmit.Client, closeClient func(), err error) {
	cfg.Client.EdgeID = rand.Uint64() //nolint:gosec // the ID is not a secret
	session, err := Open(cfg)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var reader sync.WaitGroup
	// A failure at the start, such as a missing ACL, is the command's error. After a later one, the session reads on.
	failed := make(chan error, 1)
	reader.Go(func() {
		supervise.Run(ctx, cfg.Logger, "responses", func(ctx context.Context) error {
			err := session.Run(ctx)
			select {
			case failed <- cmp.Or(err, ctx.Err()):
			default:
			}
			return err
		})
	})
	closeClient = func() {
		cancel()
		reader.Wait()
		session.Close()
	}
	select {
	case <-session.Ready():
		return session.Client(), closeClient, nil
	case err = <-failed:
		err = kafka.Unavailable(err)
	case <-ctx.Done():
		err = kafka.Unavailable(context.Cause(ctx))
	case <-time.After(connectTimeout):
		err = txn.Errorf(errcode.Unavailable, "the response topic cannot be read within %v; check \"status\"", connectTimeout)
	}
	closeClient()
	return nil, nil, err
}
