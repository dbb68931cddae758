package txnsubmit

import (
	"context"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestCloseKeySucceedsOnlyOnceKeyIsClosed(t *testing.T) {
	type reply struct {
		err *txn.Error
		// repeated makes it the response to another transaction with the key.
		repeated bool
	}
	closed, freed := reply{err: txnstate.ErrKeyClosed()}, reply{txn.Errorf(errcode.Unavailable, "down"), true}
	for name, c := range map[string]struct {
		replies []reply
		want    errcode.Code
	}{
		"free key":                   {replies: []reply{closed}},
		"after a write has freed it": {replies: []reply{freed, freed, closed}},
		"processor of the version 1": {[]reply{{err: txnstate.ErrNothingToRepeat()}}, errcode.Unavailable},
		"partition is out of memory": {[]reply{{err: txnstate.ErrOverloaded("full")}}, errcode.ResourceExhausted},
	} {
		t.Run(name, func(t *testing.T) {
			log := &scriptedLog{}
			client, _ := newTestClient(t, func(cfg *Config) { cfg.Sender = log })
			log.respond = func(v *rkcyv1.Visit) {
				if !v.GetTxn().GetIdempotency().GetCloses() {
					t.Error("the lookup does not close its key")
				}
				next := c.replies[len(log.visits)-1]
				r := txnstate.Failure(v, next.err)
				if next.repeated {
					original := txn.NewID()
					r.OriginalTxnId = original[:]
				}
				deliver(t, client, r)
			}
			ctx := txnctx.WithKey(t.Context(), "K", []byte("request"))
			_, err := client.Run(ctx, CloseKey())
			if ok := c.want == 0; (err == nil) != ok || !ok && txn.CodeOf(err) != c.want || txnctx.RequestOf(ctx).Checked() != ok {
				t.Errorf("got %v, want the code %v", err, c.want)
			}
			if len(log.visits) != len(c.replies) {
				t.Errorf("%d lookups were sent, want %d", len(log.visits), len(c.replies))
			}
		})
	}
}

// scriptedLog is a coordinatorLog that responds to each visit.
type scriptedLog struct {
	coordinatorLog
	respond func(*rkcyv1.Visit)
}

func (l *scriptedLog) Send(ctx context.Context, topic string, partition int32, key, value []byte) error {
	if err := l.coordinatorLog.Send(ctx, topic, partition, key, value); err != nil {
		return err
	}
	l.respond(l.visits[len(l.visits)-1])
	return nil
}
