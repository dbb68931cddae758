package differential

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// PostgreSQL stores whatever the platform acknowledges, and returns it unchanged. Every field gets a fixed corpus of
// extreme values, and the longest text that the platform accepts. Each seed then adds one random combination of such
// values for each Concern.
func TestExtremeValues(t *testing.T) {
	for _, m := range models() {
		t.Run(m.name, func(t *testing.T) {
			w := newWorld(t)
			app, target := m.application(t, w)
			p := platformtest.Start(t, platformtest.Config{
				DSN: w.dsn, Application: app, Partitions: 1, SessionTimeout: time.Minute, Timeout: patience,
			})
			if warnings, err := pg.Warnings(t.Context(), target); err != nil || len(warnings) > 0 {
				t.Error(warnings, err)
			}
			var senders []*sender
			for _, d := range m.concerns {
				s := &sender{t: t, p: p, def: d}
				if !s.send(t.Context(), "nothing", func(protoreflect.Message) {}) { // the instance that others refer to
					t.Fatalf("%s refuses an ordinary instance", d.Name)
				}
				senders = append(senders, s)
			}
			var all errgroup.Group
			all.SetLimit(64)
			for _, s := range senders {
				for _, job := range s.jobs() {
					all.Go(func() error {
						job()
						return nil
					})
				}
			}
			_ = all.Wait()
			senders[0].sendRequests()
			p.Verify()
			rejected, err := target.RejectedRows(t.Context())
			if err != nil || len(rejected) > 0 {
				t.Errorf("PostgreSQL has rejected %d acknowledged rows: %.2000v, %v", len(rejected), fmt.Sprint(rejected), err)
			}
			var sent, acknowledged int64
			for _, s := range senders {
				sent, acknowledged = sent+s.sent.Load(), acknowledged+s.acknowledged.Load()
			}
			t.Logf("%d of %d instances were acknowledged", acknowledged, sent)
			if acknowledged < m.least || acknowledged == sent {
				t.Error("that is too few, or too many, for a meaningful comparison")
			}
		})
	}
}

// sender sends instances of one Concern. Each has a new key, because the database would see only the last of several
// versions.
type sender struct {
	t                  *testing.T
	p                  *platformtest.Platform
	def                rkcyimpl.Concern
	sent, acknowledged atomic.Int64
}

// jobs returns functions, which may run concurrently, that together send all values.
func (s *sender) jobs() (jobs []func()) {
	desc := s.def.New().ProtoReflect().Descriptor()
	leaves := leavesOf(desc, 1)
	for _, l := range leaves {
		jobs = append(jobs, func() { s.sweep(l) })
	}
	for i := range desc.Fields().Len() {
		if fd := desc.Fields().Get(i); nest(s.def.New().ProtoReflect(), fd, 1) {
			jobs = append(jobs, func() {
				for _, levels := range []int{100, 101, 2000} {
					if s.send(s.t.Context(), string(fd.Name()), func(m protoreflect.Message) { nest(m, fd, levels) }) != (levels <= 100) {
						s.t.Errorf("%s.%s: the outcome for %d levels is wrong", s.def.Name, fd.Name(), levels)
					}
				}
			})
		}
	}
	for seed := range seedCount() {
		jobs = append(jobs, func() {
			r := rand.New(rand.NewPCG(*firstSeed+seed, 1))
			s.send(s.t.Context(), fmt.Sprint("seed ", *firstSeed+seed), func(m protoreflect.Message) {
				for range 1 + r.IntN(4) {
					l := pick(r, leaves...)
					v := pick(r, l.extremes()...)
					if l.isText() && r.IntN(2) == 0 {
						v = l.text(noise(r.IntN(pick(r, 30, 600, 2800))))
					}
					l.set(m, v)
				}
			})
		})
	}
	return jobs
}

// sweep sends the extreme values of a leaf, and searches for its longest text below 4 KiB.
func (s *sender) sweep(l leaf) {
	some := false
	send := func(v protoreflect.Value) bool {
		ok := s.send(s.t.Context(), l.name, func(m protoreflect.Message) { l.set(m, v) })
		some = some || ok
		return ok
	}
	for _, v := range l.extremes() {
		send(v)
	}
	if l.isText() && !send(l.text(noise(4096))) {
		sort.Search(4096, func(n int) bool { return !send(l.text(noise(n))) })
	}
	if l.isText() && !testing.Short() {
		send(l.text(noise(1<<20 - 4096)))
	}
	if !some && !fieldOptions(l.fd).GetKey() && len(fieldOptions(l.fd).GetColumn()) == 0 {
		s.t.Errorf("%s.%s refuses every value", s.def.Name, l.name)
	}
}

// sendRequests sends the extreme values of a request that reach the platform's own tables.
func (s *sender) sendRequests() {
	keyed := 0
	for _, key := range slices.Concat(extremeTexts, []string{
		noise(256), "ffffffff-ffff-7fff-bfff-ffffffffffff", "00000000-0000-7000-8000-000000000000",
	}) {
		ctx, err := txn.WithIdempotency(s.t.Context(), key, []byte(key))
		if err == nil && s.send(ctx, "idempotency key", func(protoreflect.Message) {}) {
			keyed++
		}
	}
	if keyed < 5 {
		s.t.Errorf("only %d idempotency keys were accepted", keyed)
	}
	for _, start := range []time.Time{time.Unix(-1<<40, 0), time.Unix(1<<40, 0), time.Now().Add(24 * time.Hour)} {
		m := s.def.New()
		ordinary(m.ProtoReflect(), int(s.sent.Add(1)-1))
		create := s.step(txn.CommandCreate, m, m).At(start)
		if _, err := txn.Do(s.t.Context(), s.p, txn.ScheduleCall(create.Concern, create.Key, "", create)); err != nil {
			s.checkRefusal("start time", err)
		}
	}
}

// send stores an ordinary instance with some changes, and reports whether the platform has acknowledged it. Every
// fourth one is created first and then updated.
func (s *sender) send(ctx context.Context, what string, change func(protoreflect.Message)) bool {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	n, before := int(s.sent.Add(1)-1), s.def.New()
	ordinary(before.ProtoReflect(), n)
	after := proto.Clone(before)
	change(after.ProtoReflect())
	steps := []txn.TypedStep[proto.Message]{s.step(txn.CommandCreate, after, after)}
	if _, err := proto.Marshal(after); err == nil && n%4 == 3 && s.def.KeyOf(after) == s.def.KeyOf(before) && !proto.Equal(after, before) {
		steps = append(steps[:0], s.step(txn.CommandCreate, before, before),
			s.step(txn.CommandUpdate, after, rkcyimpl.UpdatePayload(after, txn.AllFields)))
	}
	for _, step := range steps {
		_, err := s.p.Run(ctx, step.Step)
		for txn.CodeOf(err) == errcode.Unavailable && ctx.Err() == nil { // a load timed out, or an index is being built
			time.Sleep(100 * time.Millisecond)
			_, err = s.p.Run(ctx, step.Step)
		}
		if err != nil {
			s.checkRefusal(what, err)
			return false
		}
	}
	s.acknowledged.Add(1)
	return true
}

func (s *sender) step(command string, instance, payload proto.Message) txn.TypedStep[proto.Message] {
	return rkcyimpl.NewStep(s.def.Name, s.def.KeyOf(instance), command, rkcyv1.Access_ACCESS_WRITE, payload, s.def.New)
}

// checkRefusal requires an error that blames the request.
func (s *sender) checkRefusal(what string, err error) {
	codes := []errcode.Code{
		errcode.InvalidArgument, errcode.AlreadyExists, errcode.NotFound, errcode.FailedPrecondition,
	}
	if !slices.Contains(codes, txn.CodeOf(err)) {
		s.t.Errorf("%s, %s: %v: %.300s", s.def.Name, what, txn.CodeOf(err), err.Error())
	}
}
