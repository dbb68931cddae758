package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The size of lock waiters is bounded, and a waiter that finishes frees its share.
func TestLockWaitersAreBounded(t *testing.T) {
	x := newTable(t)
	x.engines["alpha"].engine.env.cfg.waitingBytes = 1
	holder := x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append")
	x.work("alpha")
	first := x.send(time.Hour, "alpha/k0 Append")
	second := x.send(time.Hour, "alpha/k0 Append")
	x.work("alpha")
	wantCode(t, second, errcode.ResourceExhausted)
	if first.responses != 0 || x.part("alpha").locks.WaiterBytes() == 0 {
		t.Fatalf("the first transaction did not wait: %v", first.response)
	}
	x.rest()
	wantCode(t, holder, 0)
	wantCode(t, first, 0)
	if n := x.part("alpha").locks.WaiterBytes(); n != 0 {
		t.Errorf("%d bytes are left", n)
	}
}

func TestFewerPartitionsKeepTheTotalLimit(t *testing.T) {
	env := &environment{cfg: Config{MinShares: 4}.withDefaults()}
	for n, want := range map[int32]int64{1: 256 << 20, 2: 128 << 20, 3: 128 << 20, 4: 64 << 20, 64: 64 << 20} {
		p := &partition{concern: &Concern{Partitions: n}}
		if env.waitingLimit(p) != want || env.outcomeLimit(p) != want {
			t.Errorf("%d partitions have the limits %d and %d, want %d", n, env.waitingLimit(p), env.outcomeLimit(p), want)
		}
	}
}

// The waiters for one hot instance leave room for waiters on other instances.
func TestWaitersOfOneInstanceAreBounded(t *testing.T) {
	x := newTable(t)
	x.engines["alpha"].engine.env.cfg.waitingBytes = 8000
	x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append")
	x.send(time.Hour, "alpha/k1 Append", "beta/k1 Append")
	x.work("alpha")
	last, n := (*simTxn)(nil), 0
	for ; n < 100 && last.errorMessage() == ""; n++ {
		last = x.send(time.Hour, "alpha/k0 Append")
		x.work("alpha")
	}
	if p := x.part("alpha"); !strings.Contains(last.errorMessage(),
		`waiting for alpha "k0", which is the limit for one instance`) ||
		p.locks.WaiterBytes() > 4000 || p.locks.WaiterBytes() != p.locks.WaiterBytesOn("k0") {
		t.Errorf("%d waiters, %d bytes, then %q", n, p.locks.WaiterBytes(), last.errorMessage())
	}
	other := x.send(time.Hour, "alpha/k1 Append")
	x.rest()
	wantCode(t, other, 0)
}

func (s *simTxn) errorMessage() string {
	if s == nil {
		return ""
	}
	return s.response.GetError().GetMessage()
}

func TestLimitsAreNamed(t *testing.T) {
	const excess = 9 << 20
	for limit, fill := range map[string]func(p *partition) request{
		"2 MiB": func(p *partition) request {
			p.instances.Pin("large")
			p.instances.Load("large", &rkcyv1.Instance{Value: make([]byte, excess), Version: 1})
			return request{}
		},
		"3 MiB": func(p *partition) request {
			p.locks.RestoreWaiter(&locktable.Waiter{Key: "large", Visit: &rkcyv1.Visit{Txn: &rkcyv1.Transaction{
				Id: make([]byte, 16), DeadlineMs: never, Call: &rkcyv1.Step{Payload: make([]byte, excess)},
			}}})
			return request{}
		},
		"4 MiB": func(p *partition) request {
			p.keys.running.Restore(&rkcyv1.IdempotencyRecord{Key: strings.Repeat("k", excess)})
			return request{key: "key"}
		},
	} {
		x := newTable(t)
		x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append")
		x.work("alpha")
		cfg := &x.engines["alpha"].engine.env.cfg
		cfg.UnflushedBytes, cfg.waitingBytes, cfg.IdempotencyBytes = 2<<20, 3<<20, 4<<20
		s := x.submitAs(fill(x.part("alpha")), "alpha/k0 Append")
		x.work("alpha")
		wantCode(t, s, errcode.ResourceExhausted)
		if m := s.response.GetError().GetMessage(); !strings.Contains(m, "more than "+limit+" of") {
			t.Errorf("%s: %s", limit, m)
		}
	}
}

// A visit at the wrong partition is rejected, because running it would give the instance a second
// owner.
func TestMisroutedVisitIsRejected(t *testing.T) {
	x := newTable(t)
	s := x.send(time.Hour, "alpha/k1 Append")
	v := x.lastVisit("alpha")
	x.partitions = 2 // k1 now belongs to partition 1
	p := x.part("alpha")
	if x.engines["alpha"].engine.decoder.checkPartition(p, v) == nil {
		t.Fatal("the misrouted visit was accepted")
	}
	x.work("alpha")
	wantCode(t, s, errcode.Internal)
	if n := len(x.brokers.read(logrecord.TopicPartition{Topic: "error.alpha"}, 0)); n != 1 {
		t.Errorf("%d records in the dead-letter topic", n)
	}
}

// A transaction with thousands of instances goes through the log once per partition, not once per
// instance, even if the instances are uncached.
func TestLargeTransactionHopsOncePerPartition(t *testing.T) {
	x := newTable(t)
	var steps []string
	for i := range 3000 {
		at := fmt.Sprintf("%s/n%d", simConcerns[i%2], i)
		x.database.rows[at] = &rkcyv1.Instance{Value: x.marshal(&list{Value: []byte(fmt.Sprint("n", i))}), Version: 1}
		steps = append(steps, at+" Append")
	}
	hops := uint64(0)
	for _, w := range x.cluster.workers {
		hops -= w.engine.env.stats.Hops
	}
	s := x.send(time.Hour, steps...)
	x.rest()
	wantCode(t, s, 0)
	for _, w := range x.cluster.workers {
		hops += w.engine.env.stats.Hops
	}
	if hops != 1 { // from alpha to beta
		t.Errorf("%d hops, want 1", hops)
	}
	x.wantPaths(s, 1, "alpha/n0", "beta/n2999")
	x.wantFree()
}

// An instance of exactly the maximum size is accepted, and one byte more is rejected.
func TestInstanceLimitIsExact(t *testing.T) {
	set, err := datamodel.New(enginetest.ListDefinition("alpha"))
	if err != nil {
		t.Fatal(err)
	}
	const limit = txnlimit.MaxRecordBytes / 4
	sized := func(n int) *list { return &list{Value: []byte("k0"), Paths: []string{strings.Repeat("x", n)}} }
	around := proto.Size(sized(limit-100)) - (limit - 100)
	for _, n := range []int{limit - 1, limit, limit + 1} {
		var out modelapi.Effect
		create, _ := set.Command(txn.CommandCreate)
		cfg := Config{}.withDefaults()
		if err := create.Execute(&modelapi.Call{
			Visit: &rkcyv1.Visit{Txn: &rkcyv1.Transaction{Id: make([]byte, 16)}},
			Step:  &rkcyv1.Step{Key: "k0", Payload: marshal(sized(n - around))}, Instance: &modelapi.Copy{},
			Limits: cfg.effectLimits(),
		}, &out); err != nil {
			t.Fatal(err)
		}
		after, failure := out.Change.GetAfter().GetValue(), out.Err
		if fits := n <= limit; fits != (failure == nil) || fits && len(after) != n {
			t.Errorf("%d bytes: %d, %v", n, len(after), failure)
		}
		if failure != nil && (failure.Code != errcode.InvalidArgument || failure.Details[errdetail.LimitBytes] != "1048576" ||
			!strings.Contains(failure.Message, "at most 1048576 are")) {
			t.Errorf("%d bytes: %v", n, failure)
		}
	}
}

// The write intents of a transaction in one partition are bounded. Up to that limit, no commit
// exceeds the maximum size of a journal record.
func TestLockBytesAreBounded(t *testing.T) {
	def := enginetest.ListDefinition("alpha")
	for i := range def.Commands {
		if def.Commands[i].Name == "Append" {
			def.Commands[i].Run = func(ctx concern.Context, instance, _ proto.Message) (proto.Message, error) {
				l := instance.(*list)
				l.Paths = []string{strings.Repeat("x", 1000<<10), ctx.TxnID().String()}
				return &list{}, nil
			}
		}
	}
	set, err := datamodel.New(def)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		instances int
		want      errcode.Code
	}{{30, 0}, {35, errcode.InvalidArgument}} {
		x := newTable(t)
		x.served[processTopic("alpha")].Model = set
		var steps []string
		for i := range c.instances {
			key := fmt.Sprintf("n%d", i)
			raw := x.marshal(&list{Value: []byte(key)})
			x.database.rows["alpha/"+key] = &rkcyv1.Instance{Value: raw, Version: 1}
			steps = append(steps, "alpha/"+key+" Append")
		}
		s := x.send(time.Hour, append(steps, "beta/k0 Look")...)
		x.restAll()
		wantCode(t, s, c.want)
		x.wantFree()
		for _, r := range x.brokers.journals[logrecord.TopicPartition{Topic: "journal.alpha"}] {
			if len(r.value) > MaxBatchBytes {
				t.Errorf("%d instances: a commit of %d bytes", c.instances, len(r.value))
			}
		}
	}
}
