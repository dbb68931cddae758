package workload

import (
	"context"
	"encoding/json"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

const (
	// sharedReaders is the number of clients that make the same read.
	sharedReaders = 6
	// sharedDelay is the time by which the response to a shared run is late. A write can then be acknowledged, and another
	// reader arrive, between the run and its response. Without it, joining a run that has begun would rarely be noticed.
	sharedDelay = 100 * time.Millisecond
)

// readShared reads the same hot instances as the other readers, in one function, until ctx is done. It counts
// the reads that succeed.
func (c *client) readShared(ctx context.Context, served *atomic.Int64) error {
	function := interpreterFunction()
	function.ReadOnly = true
	for supervise.Sleep(ctx, time.Duration(c.rng.Int64N(int64(sharedDelay)))) == nil {
		p := program{ReadOnly: true}
		for _, concern := range concerns {
			p.Instructions = append(p.Instructions, instruction{Candidates: []isolation.Object{c.keys.object(c.keys.spots[concern][0])}})
		}
		in, err := json.Marshal(p)
		if err != nil {
			return err
		}
		began := c.recorder.Now()
		out, err := txn.Do(ctx, c.txns, txn.Invoke[*wrapperspb.BytesValue](function, wrapperspb.Bytes(in)))
		if err != nil { // a read that has failed says nothing
			continue
		}
		var reads []isolation.Step
		if err := json.Unmarshal(out.GetValue(), &reads); err != nil {
			return err
		}
		c.recorder.AddRead(c.id, began, reads...)
		served.Add(1)
	}
	return nil
}

// lateResponses delays the responses to shared runs, as a slow network would.
type lateResponses struct {
	count   atomic.Int64
	pending sync.WaitGroup
}

// pass calls deliver for an encoded response, now or later.
func (l *lateResponses) pass(response []byte, deliver func()) {
	r := &rkcyv1.Response{}
	if proto.Unmarshal(response, r) != nil || r.GetReads() == nil {
		deliver()
		return
	}
	l.count.Add(1)
	l.pending.Go(func() {
		time.Sleep(sharedDelay)
		deliver()
	})
}
