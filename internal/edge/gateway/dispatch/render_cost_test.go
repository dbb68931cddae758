package dispatch

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	theaterv1 "github.com/rocketcycle/rocketcycle/internal/testkit/theater/proto/theater/v1"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

const seats = 1000

// seatMapOf returns a method and its result. Every other seat has a holder, which only that user may see.
func seatMapOf(t testing.TB) (*Invoker, *Method, []byte) {
	rules, err := access.NewRules(theaterv1.NewSeat(nil))
	if err != nil {
		t.Fatal(err)
	}
	list := &theaterv1.SeatList{}
	for i := range seats {
		list.Seats = append(list.Seats, &theaterv1.Seat{Id: fmt.Sprint("show-0-seat-", i), ShowId: "show-0", Price: int64(i)})
		if i%2 == 0 {
			list.Seats[i].State, list.Seats[i].Holder = theaterv1.Seat_HELD, fmt.Sprint("holder", i)
		}
	}
	value, err := codec.Marshal(list)
	if err != nil {
		t.Fatal(err)
	}
	return &Invoker{visibility: &visibility{rules: rules}}, &Method{Output: list.ProtoReflect().Type(), ReadOnly: true}, value
}

// seatMap returns a function that renders that result for an end user.
func seatMap(t testing.TB) func(name string, as frame.Codec, memo *txnsubmit.Memo) []byte {
	invoker, method, value := seatMapOf(t)
	return func(name string, as frame.Codec, memo *txnsubmit.Memo) []byte {
		r := endUserCall(method, name, as)
		r.memo.Store(memo)
		out, err := renderResult(invoker, r, nil, &txn.Result{Value: value})
		if err != nil {
			t.Fatal(err)
		}
		return out.body
	}
}

func TestOnlyHoldersGetRenderingsOfTheirOwn(t *testing.T) {
	render, memo := seatMap(t), &txnsubmit.Memo{}
	for _, name := range []string{"holder2", "ann", "holder4", "bob", "holder2"} {
		body := render(name, frame.Proto, memo)
		isHolder := strings.HasPrefix(name, "holder")
		if n := bytes.Count(body, []byte("holder")); n > 1 || bytes.Contains(body, []byte(name)) != isHolder || (n == 1) != isHolder {
			t.Errorf("%s sees %d holders", name, n)
		}
		if !bytes.Equal(body, render(name, frame.Proto, nil)) {
			t.Errorf("%s gets another map if it is alone", name)
		}
	}
	if n := testing.AllocsPerRun(10, func() { render("cat", frame.Proto, memo) }); n > 20 {
		t.Errorf("a user who sees the same as an earlier one takes %v allocations", n)
	}
}

func TestMaskingOfLoneMapCopiesNoSeat(t *testing.T) {
	render := seatMap(t)
	if n := testing.AllocsPerRun(3, func() { render("ann", frame.Proto, nil) }); n > 1.3*seats {
		t.Errorf("%v allocations, want only those of decoding", n)
	}
}

func BenchmarkLoneSeatMap(b *testing.B) {
	render := seatMap(b)
	b.ReportAllocs()
	for b.Loop() {
		render("ann", frame.JSON, nil)
	}
}

func TestSubscribersWhoSeeTheSameShareOneEvent(t *testing.T) {
	invoker, method, value := seatMapOf(t)
	q, outcome := &Query{invoker: invoker, method: method}, QueryOutcome{Value: value, Memo: &txnsubmit.Memo{}}
	method.gen = &generated{Method: rkcyimpl.Method{Step: func(proto.Message) (txn.Step, error) { return txn.Step{}, nil }}}
	events := map[*Event]int{}
	for i := range 1000 {
		name := fmt.Sprint([]string{"holder", "visitor"}[min(i%100, 1)], i)
		event, err := q.show(t.Context(), endUserCall(method, name, frame.Proto), nil,
			func(context.Context, txn.Step) (QueryOutcome, error) { return outcome, nil })
		if err != nil {
			t.Fatal(err)
		}
		events[event]++
	}
	if len(events) != 11 {
		t.Errorf("10 holders and 990 visitors have %d events", len(events))
	}
}
