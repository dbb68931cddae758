package processor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// readAny asks processors in turn until one owns the instance.
func readAny(ctx context.Context, ps []*Processor, r Read) (*list, uint64, error) {
	for i := 0; ; i++ {
		found, err := ps[i%len(ps)].Read(ctx, r)
		if err == nil {
			err = found[0].Err
		}
		if e, ok := errors.AsType[*txn.Error](err); ok && e.Details[errdetail.NotOwner] == "true" {
			select {
			case <-ctx.Done():
				return nil, 0, err
			case <-time.After(time.Millisecond):
			}
			continue
		}
		if err != nil {
			return nil, 0, err
		}
		l := &list{}
		return l, found[0].Instance.GetVersion(), proto.Unmarshal(found[0].Instance.GetValue(), l)
	}
}

// Each client writes two instances in one transaction and then reads both directly from their
// owners. One of the two processors stops halfway through.
func TestDirectReadsSeeOwnWrites(t *testing.T) {
	r := newRig(t, 4)
	one, stopOne := r.start(3 * time.Second)
	defer stopOne()
	two, stopTwo := r.start(3 * time.Second)
	defer stopTwo()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	ps := []*Processor{one, two}
	const keys = 8
	for k := range keys {
		key := fmt.Sprint("instance-", k)
		if _, err := r.client.Run(ctx, listStep(txn.CommandCreate, key).Step); err != nil {
			t.Fatal(err)
		}
		if _, version, err := readAny(ctx, ps, Read{Concern: "list", Keys: []string{key}}); err != nil || version != 1 {
			t.Fatalf("%s after its create: version %d, %v", key, version, err)
		}
	}
	const runners, each = 8, 25
	var g errgroup.Group
	for i := range runners {
		g.Go(func() error {
			for j := range each {
				if i == 0 && j == each/2 {
					stopTwo()
				}
				written := []string{fmt.Sprint("instance-", (i+j)%keys), fmt.Sprint("instance-", (i+3*j+1)%keys)}
				res, err := r.client.Run(ctx, listSteps("Append", written...))
				if err != nil {
					return err
				}
				for _, key := range written {
					l, _, err := readAny(ctx, ps, Read{Concern: "list", Keys: []string{key}})
					if err != nil {
						return err
					}
					if !slices.Contains(l.GetPaths(), res.ID.String()) {
						return fmt.Errorf("%s does not have what %s wrote", key, res.ID)
					}
				}
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
}

func TestDirectReadErrors(t *testing.T) {
	r := newRig(t, 1)
	p, stop := r.start(3 * time.Second)
	defer stop()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ps := []*Processor{p}
	// A missing instance has version 0, on a repeated read too.
	for range 2 {
		if _, version, err := readAny(ctx, ps, Read{Concern: "list", Keys: []string{"nobody"}}); err != nil || version != 0 {
			t.Fatalf("version %d, %v", version, err)
		}
	}
	for name, read := range map[string]Read{
		"no key":        {Concern: "list"},
		"too many keys": {Concern: "list", Keys: make([]string, MaxReadKeys+1)},
	} {
		if _, err := p.Read(ctx, read); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := p.Read(ctx, Read{Concern: "nothing", Keys: []string{"k"}}); txn.CodeOf(err) != errcode.Unimplemented {
		t.Errorf("unknown Concern: %v", err)
	}
	found, err := p.Read(ctx, Read{Concern: "list", Keys: []string{"nobody", ""}})
	if err != nil || found[0].Err != nil || txn.CodeOf(found[1].Err) != errcode.InvalidArgument {
		t.Errorf("%v, %v", found, err)
	}
	// An instance that stays locked has to be read in a transaction.
	tp := logrecord.TopicPartition{Topic: r.prefix + ".list.process"}
	locked := cache.NewTable(tp)
	p.views.open(tp, &servedView{view: locked.View(), worker: p.views.get(tp).worker})
	id := txn.NewID()
	locked.AddIntent("nobody", id)
	found, err = p.Read(ctx, Read{Concern: "list", Keys: []string{"nobody"}})
	if err != nil {
		t.Fatal(err)
	}
	if e := txn.AsError(found[0].Err); e == nil || e.Details[errdetail.NotOwner] != "true" || !strings.Contains(e.Message, "changed") {
		t.Errorf("a locked instance: %v", found[0])
	}
	locked.RemoveIntent("nobody", id)
	stop()
	if found, err = p.Read(ctx, Read{Concern: "list", Keys: []string{"nobody"}}); err != nil ||
		txn.AsError(found[0].Err).Details[errdetail.NotOwner] != "true" {
		t.Errorf("a processor that has stopped: %v, %v", found, err)
	}
}

// Direct reads fail once the lease has expired, which protects against an owner that was frozen,
// and once its assignment has ended.
func TestDirectReadNeedsALease(t *testing.T) {
	value := &rkcyv1.Instance{Value: []byte("v"), Version: 3}
	w := &worker{member: &member{lease: newLease()}}
	s := &servedView{view: cache.NewTable(logrecord.TopicPartition{}).View(), worker: w}
	rejected := func() bool {
		ctx, cancel := context.WithCancel(t.Context())
		cancel() // nobody renews this lease
		f := s.result(ctx, "list", "k", value)
		return f.Instance == nil && txn.AsError(f.Err).Details[errdetail.NotOwner] == "true"
	}
	if !rejected() {
		t.Error("read succeeded without a lease")
	}
	w.member.lease.renew(w.member.lease.currentAssignment(), time.Now().Add(time.Hour))
	if rejected() {
		t.Error("read was rejected despite a valid lease")
	}
	epoch := w.member.lease.currentAssignment()
	w.member.lease.end()
	w.member.lease.renew(epoch, time.Now().Add(time.Hour)) // requested before the assignment ended
	if !rejected() {
		t.Error("read succeeded after the assignment ended")
	}
	w.member.lease.renew(w.member.lease.currentAssignment(), time.Now().Add(-time.Millisecond))
	if !rejected() {
		t.Error("read succeeded after the lease expired")
	}
	// The machine was suspended, which only the wall clock has noticed.
	w.member.lease.renew(w.member.lease.currentAssignment(), time.Now().Add(time.Minute))
	w.member.lease.wallUntil = w.member.lease.wallUntil.Add(-time.Hour)
	if !rejected() {
		t.Error("read succeeded after the lease expired by the wall clock")
	}
	// The reader looked the value up, and was then frozen until a later assignment.
	w.member.lease.renew(w.member.lease.currentAssignment(), time.Now().Add(time.Hour))
	s.view.Close()
	if !rejected() {
		t.Error("read of a closed view succeeded under the lease of a later assignment")
	}
}

// A read that finds the lease expired asks for a renewal. One that was sent after the read is enough, however late its
// response arrives.
func TestDirectReadWaitsForRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLease()
		s := &servedView{view: cache.NewTable(logrecord.TopicPartition{}).View(), worker: &worker{member: &member{lease: l}}}
		if l.inUse() {
			t.Error("the lease is in use before any read")
		}
		go func() {
			<-l.wanted
			l.renew(0, time.Time{})
			<-l.wanted
			sent := time.Now()
			time.Sleep(defaultLease + time.Millisecond)
			l.renew(0, sent.Add(defaultLease))
		}()
		if f := s.result(t.Context(), "list", "k", &rkcyv1.Instance{}); f.Err != nil || !l.inUse() {
			t.Errorf("error %v, in use %v", f.Err, l.inUse())
		}
		time.Sleep(leaseIdleAfter)
		if l.inUse() {
			t.Error("the lease stays in use without reads")
		}
	})
}

// The coordinator responds to no commit while it fails over, or while the group waits for a dead member to join again.
func TestOnlyFirstReadsWaitForUnresponsiveCoordinator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLease()
		s := &servedView{view: cache.NewTable(logrecord.TopicPartition{}).View(), worker: &worker{member: &member{lease: l}}}
		for outage := range 2 {
			began := time.Now()
			for range 10 {
				if f := s.result(t.Context(), "list", "k", &rkcyv1.Instance{}); f.Err == nil {
					t.Fatal("read succeeded without a lease")
				}
				l.renew(0, time.Time{})
			}
			if waited := time.Since(began); waited != leaseWait {
				t.Errorf("in outage %d, ten reads in a row waited for %v, want %v", outage, waited, leaseWait)
			}
			l.renew(0, time.Now().Add(defaultLease))
			time.Sleep(defaultLease)
		}
	})
}

// After a repartitioning, a worker may also own partitions of retired process topics.
func TestLeaseIgnoresRetiredPartitions(t *testing.T) {
	p := &Processor{served: map[string]*engine.Concern{
		"process.1": {Retired: &engine.Retirement{}}, "process.2": {Topics: engine.Topics{State: "state.2"}},
	}}
	before, now := logrecord.TopicPartition{Topic: "process.1", Partition: 1}, logrecord.TopicPartition{Topic: "process.2", Partition: 2}
	if at, owned := p.leasePartition([]logrecord.TopicPartition{before, now}); !owned ||
		at != (logrecord.TopicPartition{Topic: "state.2", Partition: 2}) {
		t.Errorf("%v, %v", at, owned)
	}
	if at, owned := p.leasePartition([]logrecord.TopicPartition{before}); owned {
		t.Errorf("got lease partition %v for a retired partition, want none", at)
	}
}

// sharedDatabase is a database that another program writes to.
type sharedDatabase struct {
	emptyDatabase
	mu   sync.Mutex
	rows map[string]*rkcyv1.Instance
}

func (d *sharedDatabase) insert(key string, m proto.Message) error {
	value, err := proto.Marshal(m)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.rows[key] = &rkcyv1.Instance{Value: value, Version: 1}
	return err
}

func (d *sharedDatabase) LoadWithDeleted(
	_ context.Context, _ string, keys []string, _ logrecord.DeletedVersions,
) (map[string]*rkcyv1.Instance, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	found := map[string]*rkcyv1.Instance{}
	for _, key := range keys {
		if d.rows[key] != nil {
			found[key] = d.rows[key]
		}
	}
	return found, nil
}

// A row that another program inserts becomes visible, even if a transaction or a direct read has
// found it missing before.
func TestRowsInsertedByOtherProgramsAreVisible(t *testing.T) {
	r := newRig(t, 1)
	db := &sharedDatabase{rows: map[string]*rkcyv1.Instance{}}
	p, stop := r.startWith(func(c *Config) { c.Loader = db })
	defer stop()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	run := func(command, key string, want errcode.Code) {
		t.Helper()
		if _, err := txn.Do(ctx, r.client, listStep(command, key)); txn.CodeOf(err) != want {
			t.Errorf("%s of %q: %v, want %v", command, key, err, want)
		}
	}
	lookup := func(key string, want uint64) {
		t.Helper()
		if _, version, err := readAny(ctx, []*Processor{p}, Read{Concern: "list", Keys: []string{key}}); err != nil || version != want {
			t.Errorf("direct read of %q: version %d, %v; want version %d", key, version, err, want)
		}
	}
	for _, key := range []string{"a", "b", "c"} {
		run(txn.CommandRead, key, errcode.NotFound)
		lookup(key, 0)
		lookup(key, 0)
		if err := db.insert(key, &list{Value: []byte(key)}); err != nil {
			t.Fatal(err)
		}
	}
	run(txn.CommandCreate, "a", errcode.AlreadyExists)
	run(txn.CommandRead, "b", 0)
	lookup("c", 1)
}
