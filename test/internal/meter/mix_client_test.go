package meter

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// mixOptions selects a random mix of requests, and how they are submitted and recorded.
type mixOptions struct {
	seed                              uint64
	traceCalls, history, keys, tunnel bool
}

// mixRequest is a Request with the options that no workload needs.
type mixRequest struct {
	Request
	// adjust, if not nil, changes the transaction before it is routed.
	adjust func(*rkcyv1.Transaction)
	// retries makes the client repeat its last request with a key instead.
	retries bool
}

// mixClient submits the requests of a mix to one engine. Unlike Run, it accepts any outcome.
type mixClient struct {
	t          *testing.T
	options    mixOptions
	random     *rand.Rand
	edge       *edge
	cluster    *cluster
	transcript *transcript
	arrivals   int
	// sequences has the number of the last request to each partition.
	sequences map[logrecord.TopicPartition]uint64

	// last is the last request that had a key, and lastKey is that key.
	last    mixRequest
	lastKey idempotencyKey
}

// servedRouter refuses the Concerns that the engine lacks, as the router of a node does.
type servedRouter struct {
	txnstate.Router
	served map[string]*engine.Concern
}

func (r servedRouter) Route(concern, key string) (topic string, partition int32, _ error) {
	if r.served[concern] == nil {
		return "", 0, txn.Errorf(errcode.Unimplemented, "there is no Concern %q", concern)
	}
	return r.Router.Route(concern, key)
}

func newMixClient(t *testing.T, app *mixApplication, o mixOptions, configure func(*engine.Config)) *mixClient {
	w := app.workload()
	routes := &router{coordinator: w.Concerns[0].Name}
	c, err := newCluster(w, routes, func(cfg *engine.Config) {
		cfg.TraceCalls, cfg.History, cfg.Router = o.traceCalls, o.history, servedRouter{routes, cfg.Concerns}
		cfg.KeepCalls = true // the database of the meter stores no scheduled calls
		for _, concern := range cfg.Concerns {
			concern.Topics.DeadLetter = deadLetterTopic
		}
		if configure != nil {
			configure(cfg)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return &mixClient{
		t: t, options: o, random: rand.New(rand.NewPCG(o.seed, 1)), edge: newEdge(routes, o.tunnel), cluster: c,
		transcript: &transcript{t: t}, sequences: map[logrecord.TopicPartition]uint64{},
	}
}

func (c *mixClient) stats() engine.Stats { return c.cluster.workers[0].engine.Status().Stats }

func (c *mixClient) requireNoFailures() {
	c.t.Helper()
	if stats := c.stats(); stats.Aborted > 0 {
		c.t.Fatalf("transactions have failed; by code: %v", stats.Ended)
	}
}

// run runs requests that arrive together, and returns how they have fared.
func (c *mixClient) run(requests []mixRequest) *kindTally {
	now := timeOf(c.arrivals)
	a := &arrival{number: c.arrivals, now: now, submissions: make([][]*engine.Submission, 1)}
	c.arrivals++
	sent := map[*txnstate.Request][]byte{}
	for _, in := range requests {
		r := c.build(in, now)
		record := txnstate.Requests{r}.Record()
		sent[r] = bytes.Clone(r.Record().Value)
		s := engine.HandOver(txnstate.Requests{r})
		if c.options.tunnel {
			s = engine.Submission{Record: record}
		}
		stamp(&s, now)
		a.submissions[0] = append(a.submissions[0], &s)
	}

	n, before := newKindTally(len(requests)), c.stats()
	err := c.cluster.run(a, func(b *engine.Batch) {
		c.transcript.add(b)
		for _, reply := range b.Replies {
			n.codes[unmarshal(c.t, reply.Value, &rkcyv1.Response{}).GetError().GetCode()]++
		}
	})
	if err != nil {
		c.t.Fatal(err)
	}
	for r, raw := range sent { // an edge that stops waiting sends its request through the log
		if !bytes.Equal(r.Record().Value, raw) {
			c.t.Fatalf("the engine has modified the request %v", r.Txn)
		}
	}
	for path, count := range c.stats().Paths {
		if count > before.Paths[path] {
			n.paths[engine.Path(path)] = int(count - before.Paths[path])
		}
	}
	return n
}

func (c *mixClient) build(in mixRequest, now time.Time) *txnstate.Request {
	e, key := c.edge, c.edge.newKey(now)
	keyed := c.options.keys || in.retries || c.lastKey.text == ""
	if in.retries {
		in, key = c.last, c.lastKey
	}
	r, err := e.build(in.Request, e.newID(now), key, now)
	if err != nil {
		c.t.Fatalf("request for %s: %v", in.Step, err)
	}
	if !keyed {
		r.Txn.Idempotency = nil
	}
	if in.adjust != nil {
		in.adjust(r.Txn)
	}
	if r.Txn.Idempotency != nil {
		c.last, c.lastKey = in, key
	}
	r.Target = txnstate.FirstTarget(r.Txn, in.Step.PartitionKey, e.router)
	concern, routingKey := txnstate.Destination(r.Visit(), e.router)
	r.Topic, r.Partition, r.Key = concern, partitionOf(routingKey), routingKey
	r.Size = protowire.SizeTag(1) + protowire.SizeBytes(codec.Size(r.Visit()))
	to := logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}
	c.sequences[to]++
	r.Writer, r.Sequence = edgeID, c.sequences[to]
	return r
}

// kindTally counts requests by their path and by the code of their reply.
type kindTally struct {
	requests int
	paths    map[engine.Path]int
	codes    map[errcode.Code]int
}

func newKindTally(requests int) *kindTally {
	return &kindTally{requests: requests, paths: map[engine.Path]int{}, codes: map[errcode.Code]int{}}
}

// plus adds other, which may be nil, to n, and returns n.
func (n *kindTally) plus(other *kindTally) *kindTally {
	if other == nil {
		return n
	}
	n.requests += other.requests
	for path, count := range other.paths {
		n.paths[path] += count
	}
	for code, count := range other.codes {
		n.codes[code] += count
	}
	return n
}
