package meter

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// edgeID identifies the edge, and is also the writer of its requests, for which writerid.IsEdge must hold.
	edgeID = 77
	// secretBytes is the size of Transaction.secret.
	secretBytes = 16
)

// edge prepares requests as txnsubmit.Client and its Aggregator do. It cannot use those, because they choose ids and
// secrets at random. TestRequestsMatchClient keeps the two alike.
type edge struct {
	router *router
	tunnel bool
	random *rand.ChaCha8
	// sequences has the number of the last request to each partition. The topics share the numbers, which is valid
	// because only the coordinator's topic gets requests.
	sequences [partitions]uint64
}

func newEdge(r *router, tunnel bool) *edge {
	return &edge{router: r, tunnel: tunnel, random: rand.NewChaCha8([32]byte{1})}
}

// submit returns the submissions for requests that arrive together: one for each partition that gets any.
func (e *edge) submit(requests []Request, now time.Time) ([]*engine.Submission, error) {
	var lanes [partitions]txnstate.Requests
	for _, in := range requests {
		r, err := e.build(in, e.newID(now), e.newKey(now), now)
		if err != nil {
			return nil, fmt.Errorf("request for %s: %w", in.Step, err)
		}
		e.sequences[r.Partition]++
		r.Writer, r.Sequence = edgeID, e.sequences[r.Partition]
		lanes[r.Partition] = append(lanes[r.Partition], r)
	}
	var submissions []*engine.Submission
	for _, lane := range lanes {
		if len(lane) == 0 {
			continue
		}
		s := engine.HandOver(lane)
		if e.tunnel {
			s = engine.Submission{Record: lane.Record()}
		}
		stamp(&s, now)
		submissions = append(submissions, &s)
	}
	return submissions, nil
}

// stamp sets the time of a submission's arrival, as a processor does before it queues that for a worker.
func stamp(s *engine.Submission, now time.Time) {
	s.Record.Time = now
	s.Record.Date(now)
}

// idempotencyKey is the key of a request, with the fingerprint of its content.
type idempotencyKey struct {
	text        string
	fingerprint [txnctx.FingerprintBytes]byte
}

// build returns the request that starts a transaction.
func (e *edge) build(in Request, id txn.ID, key idempotencyKey, now time.Time) (*txnstate.Request, error) {
	t, err := txnstate.NewTransaction(id, in.Step, now, now.Add(txnstate.DefaultTimeout))
	if err != nil {
		return nil, err
	}
	if in.Step.Function != "" {
		t.Secret = make([]byte, secretBytes)
		e.fill(t.Secret)
	}
	t.ReplyTo = &rkcyv1.ReplyTo{Edge: edgeID}
	t.Request = methodOf(in.Step)
	caller := callerOf(in)
	txnstate.SetCaller(t, caller)
	txnstate.Guard(t)

	signature := txnctx.SignatureOf(t.GetCall(), in.Step.Final)
	t.Idempotency = &rkcyv1.Idempotency{Signature: signature[:]}
	txnctx.NewKey(txnctx.Caller(caller), key.text, key.fingerprint[:]).Assign(t)

	r := &txnstate.Request{Txn: t, Target: txnstate.FirstTarget(t, in.Step.PartitionKey, e.router)}
	concern, routingKey := txnstate.Destination(r.Visit(), e.router)
	r.Key = routingKey
	r.Topic, r.Partition, err = e.router.Route(concern, routingKey)
	if err != nil {
		return nil, err
	}
	t.Idempotency.Coordinator = &rkcyv1.Participant{Topic: r.Topic, Partition: r.Partition}
	r.Size = protowire.SizeTag(1) + protowire.SizeBytes(codec.Size(r.Visit())) // as ProcessRecord.visit
	return r, nil
}

// methodOf returns a name for the method that a client has called.
func methodOf(s txn.Step) string {
	name := cmp.Or(s.Function, s.Command)
	return name[strings.LastIndex(name, ".")+1:]
}

func callerOf(r Request) txn.Caller {
	if r.User == "" {
		return txn.Caller{}
	}
	return txn.Caller{ID: "jwt:" + r.User, Name: r.User, EndUser: true}
}

// newID returns a UUID of version 7.
func (e *edge) newID(now time.Time) (id txn.ID) {
	e.fill(id[:])
	const version, variant = 0x7000, 0x80
	binary.BigEndian.PutUint64(id[:], uint64(now.UnixMilli())<<16|version|uint64(id[7]))
	id[8] = variant | id[8]&0x3f
	return id
}

// newKey returns a key like those that the clients choose. Its time proves that it is new, so it needs no lookup.
func (e *edge) newKey(now time.Time) idempotencyKey {
	key := idempotencyKey{text: e.newID(now).String() + txnctx.RandomKeySuffix}
	e.fill(key.fingerprint[:])
	return key
}

func (e *edge) fill(b []byte) {
	_, _ = e.random.Read(b) // never fails
}
