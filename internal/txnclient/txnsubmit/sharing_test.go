package txnsubmit

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// readers is a client in a synctest bubble, whose callers make the same read. The test responds in place of a processor.
type readers struct {
	t      *testing.T
	client *Client
	queue  *sentQueue
}

// sentQueue is a Queue that confirms each request at once.
type sentQueue struct{ sent chan *rkcyv1.Transaction }

func (q *sentQueue) Add(_ context.Context, r *txnstate.Request, receipt Receipt) {
	q.sent <- r.Txn
	receipt.Sent(nil)
}

func (*sentQueue) Flush() {}

func withReaders(t *testing.T, test func(t *testing.T, r readers)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		queue := &sentQueue{make(chan *rkcyv1.Transaction, 1000)}
		c, _ := newTestClient(t, func(cfg *Config) { cfg.Queue, cfg.ShareReads = queue, true })
		defer c.Close()
		test(t, readers{t, c, queue})
		time.Sleep(time.Minute)
		c.mu.Lock()
		defer c.mu.Unlock()
		if len(c.groups)+len(c.waiting) > 0 {
			t.Errorf("%d groups and %d calls are left", len(c.groups), len(c.waiting))
		}
	})
}

func (r readers) as(name string) context.Context {
	return txn.WithCaller(r.t.Context(), txn.Caller{ID: "jwt:" + name, Name: name, EndUser: true})
}

// read starts a call, and returns a channel for its value or the name of its error's code.
func (r readers) read(ctx context.Context) <-chan string {
	out := make(chan string, 1)
	go func() {
		result, err := r.client.Run(ctx, txn.Step{Function: "map", Access: rkcyv1.Access_ACCESS_READ})
		if err != nil {
			out <- errcode.Name(txn.CodeOf(err))
			return
		}
		out <- string(result.Value)
	}()
	synctest.Wait()
	return out
}

// runs returns the transactions that have been sent since the last call, which must be as many as given.
func (r readers) runs(want int) (sent []*rkcyv1.Transaction) {
	r.t.Helper()
	time.Sleep(time.Microsecond)
	synctest.Wait()
	for len(r.queue.sent) > 0 {
		sent = append(sent, <-r.queue.sent)
	}
	if len(sent) != want {
		r.t.Fatalf("got %d runs, want %d: %v", len(sent), want, sent)
	}
	return sent
}

func (r readers) fail(run *rkcyv1.Transaction, err *txn.Error, reads *rkcyv1.ReadSet) {
	deliver(r.t, r.client, &rkcyv1.Response{TxnId: run.GetId(), Edge: 7, Error: txnstate.ErrorToProto(err), Reads: reads})
}

func (r readers) respond(run *rkcyv1.Transaction, value string, reads *rkcyv1.ReadSet) {
	deliver(r.t, r.client, &rkcyv1.Response{TxnId: run.GetId(), Edge: 7, Value: []byte(value), Reads: reads})
}

// crowd returns the shared run of a call for each context, and those calls.
func (r readers) crowd(contexts ...context.Context) (run *rkcyv1.Transaction, calls []<-chan string) {
	r.t.Helper()
	first := r.read(r.as("first"))
	lone := r.runs(1)[0]
	for _, ctx := range contexts {
		calls = append(calls, r.read(ctx))
	}
	r.respond(lone, "old", nil)
	r.want([]<-chan string{first}, "old")
	return r.runs(1)[0], calls
}

func (r readers) want(calls []<-chan string, want ...string) {
	r.t.Helper()
	var got []string
	for _, call := range calls {
		got = append(got, <-call)
	}
	if !slices.Equal(got, want) {
		r.t.Errorf("got %q, want %q", got, want)
	}
}

// respondWithNames ends the given number of runs, each with the name of its caller.
func (r readers) respondWithNames(runs int) {
	r.t.Helper()
	for _, run := range r.runs(runs) {
		r.respond(run, run.GetCallerName(), nil)
	}
}

func TestReadsShareOnlyRunsThatBeginAfterThem(t *testing.T) {
	withReaders(t, func(t *testing.T, r readers) {
		run, calls := r.crowd(r.as("ann"), r.as("bob"))
		late := r.read(r.as("cat"))
		r.respond(run, "new", &rkcyv1.ReadSet{WorkNs: int64(time.Millisecond)})
		r.want(calls, "new", "new")
		r.runs(0) // the worker gets a pause
		time.Sleep(time.Millisecond)
		r.respond(r.runs(1)[0], "newest", nil)
		r.want([]<-chan string{late}, "newest")
	})
}

func TestReadsThatMayNotShareAreSentAtOnce(t *testing.T) {
	withReaders(t, func(t *testing.T, r readers) {
		keyed, _ := txn.WithIdempotency(r.as("bob"), "key", nil)
		anonymous := txn.WithCaller(t.Context(), txn.Caller{ID: "anonymous", EndUser: true})
		for _, ctx := range []context.Context{r.as("ann"), keyed, WithoutSharing(r.as("cat")), anonymous, t.Context()} {
			r.read(ctx)
			r.runs(1)
		}
	})
}

func TestLostRunHoldsNobodyForLong(t *testing.T) {
	withReaders(t, func(_ *testing.T, r readers) {
		r.read(r.as("ann"))
		r.runs(1)
		bob := r.read(r.as("bob"))
		time.Sleep(maxHold)
		r.respondWithNames(1)
		r.want([]<-chan string{bob}, "bob")
	})
}

func TestSharedRunOutlastsItsLeaderAndImpatientRiders(t *testing.T) {
	withReaders(t, func(t *testing.T, r readers) {
		hasty, stop := context.WithTimeout(r.as("ann"), 10*time.Millisecond)
		defer stop()
		patient, leave := context.WithTimeout(r.as("bob"), 40*time.Second)
		defer leave()
		run, calls := r.crowd(hasty, patient, r.as("cat"))
		if run.GetCallerName() != "bob" {
			t.Errorf("the run has the deadline of %s", run.GetCallerName())
		}
		leave()
		time.Sleep(20 * time.Millisecond)
		r.respond(run, "new", &rkcyv1.ReadSet{})
		r.want(calls, errcode.Name(errcode.DeadlineExceeded), errcode.Name(errcode.Cancelled), "new")
	})
}

func TestRefusedRunFailsNoRider(t *testing.T) {
	tooLarge := txn.Errorf(errcode.InvalidArgument, "too large").With(errdetail.LimitBytes, "1")
	damaged := txn.Errorf(errcode.DataLoss, "the row of a sharer's membership is damaged").With(errdetail.ErrorID, "1")
	for refusal, reads := range map[*txn.Error]*rkcyv1.ReadSet{
		budget.Exhausted(time.Second): {},
		tooLarge:                      {},
		damaged:                       {Caller: true},
	} {
		withReaders(t, func(_ *testing.T, r readers) {
			run, calls := r.crowd(r.as("ann"), r.as("bob"), r.as("cat"))
			for range maxMisses { // each time, the leader goes on by itself
				r.fail(run, refusal, reads)
				for _, next := range r.runs(2) {
					if txnstate.IsLive(next) {
						run = next
					} else {
						r.respond(next, next.GetCallerName(), nil)
					}
				}
			}
			r.want(calls, "ann", "bob", "cat")
		})
	}
}

func TestRefusalOfOneAddressLeavesAnonymousRidersTogether(t *testing.T) {
	withReaders(t, func(t *testing.T, r readers) {
		from := func(address string) context.Context {
			ctx := txn.WithCaller(t.Context(), txn.Caller{ID: txnctx.AnonymousID, EndUser: true})
			return txnctx.WithRequest(ctx, "Map", txnctx.AnonymousID+":"+address)
		}
		r.read(from("first"))
		lone := r.runs(1)[0]
		calls := []<-chan string{r.read(from("a")), r.read(from("b")), r.read(from("c"))}
		r.respond(lone, "old", nil)
		r.fail(r.runs(1)[0], budget.Exhausted(time.Second), &rkcyv1.ReadSet{})
		for _, run := range r.runs(2) {
			r.respond(run, "new", &rkcyv1.ReadSet{})
		}
		r.want(calls, "new", "new", "new")
	})
}

// The function may be personal, and the leader's instance locked, or in a partition without an owner.
func TestRunThatHangsFailsNoRider(t *testing.T) {
	withReaders(t, func(_ *testing.T, r readers) {
		run, calls := r.crowd(r.as("mallory"), r.as("ann"))
		time.Sleep(maxPatience)
		for _, again := range r.runs(3) { // one is a copy of the shared run
			if again.GetCallerName() == "ann" {
				r.respond(again, "ann", nil)
			}
		}
		r.respond(run, "mallory", &rkcyv1.ReadSet{Caller: true})
		r.want(calls, "mallory", "ann")
	})
}

func TestCallIsNotHeldUntilItsDeadline(t *testing.T) {
	withReaders(t, func(_ *testing.T, r readers) {
		r.read(r.as("ann"))
		r.runs(1)
		hasty, stop := context.WithTimeout(r.as("bob"), maxHold/2)
		defer stop()
		bob := r.read(hasty)
		time.Sleep(maxHold / 4)
		r.respondWithNames(1)
		r.want([]<-chan string{bob}, "bob")
	})
}

func TestSlowFunctionIsFoundToBePersonal(t *testing.T) {
	withReaders(t, func(_ *testing.T, r readers) {
		run, _ := r.crowd(r.as("ann"), r.as("bob"))
		r.read(r.as("cat"))
		time.Sleep(maxHold)
		r.runs(1) // the group no longer waits for the shared run
		r.respond(run, "ann", &rkcyv1.ReadSet{Caller: true})
		r.respondWithNames(1)
		r.read(r.as("dan"))
		r.respondWithNames(1) // it was not held
	})
}

func TestPersonalFunctionRunsOnceForEachCall(t *testing.T) {
	withReaders(t, func(_ *testing.T, r readers) {
		run, calls := r.crowd(r.as("ann"), r.as("bob"), r.as("ann"))
		r.respond(run, run.GetCallerName(), &rkcyv1.ReadSet{Caller: true})
		r.respondWithNames(1)
		r.want(calls, "ann", "bob", "ann")
		r.read(r.as("ann"))
		r.read(r.as("bob"))
		r.respondWithNames(2) // neither was held
	})
}

func TestRunThatUsesItsIDServesOneCall(t *testing.T) {
	withReaders(t, func(_ *testing.T, r readers) {
		run, calls := r.crowd(r.as("ann"), r.as("ann"))
		r.respond(run, "4", &rkcyv1.ReadSet{Unique: true})
		r.respond(r.runs(1)[0], "6", nil)
		r.want(calls, "4", "6")
	})
}

func TestRidersWithOtherRolesShareAnotherRun(t *testing.T) {
	withReaders(t, func(t *testing.T, r readers) {
		roles := map[string]string{"ann": "ADMIN", "abe": "ADMIN", "bob": "VIEWER", "bea": "VIEWER", "mallory": ""}
		respond := func(run *rkcyv1.Transaction) {
			check := &rkcyv1.RoleCheck{Tenant: "acme", Role: roles[run.GetCallerName()], Sharers: map[string]string{}}
			for _, name := range run.GetSharers() {
				if role, readable := roles[name]; readable {
					check.Sharers[name] = role
				}
			}
			r.respond(run, check.GetRole(), &rkcyv1.ReadSet{Roles: []*rkcyv1.RoleCheck{check}})
		}
		run, calls := r.crowd(r.as("ann"), r.as("abe"), r.as("bob"), r.as("bea"), r.as("mallory"), r.as("unread"))
		respond(run)
		for _, run := range r.runs(3) {
			respond(run)
		}
		r.want(calls, "ADMIN", "ADMIN", "VIEWER", "VIEWER", "", "")

		const many = 600 // more than two runs can check
		var members []context.Context
		for i := range many {
			roles[fmt.Sprint(i)] = "VIEWER"
			members = append(members, r.as(fmt.Sprint(i)))
		}
		run, calls = r.crowd(members...)
		respond(run)
		respond(r.runs(1)[0])
		respond(r.runs(1)[0])
		r.want(calls, slices.Repeat([]string{"VIEWER"}, many)...)
	})
}
