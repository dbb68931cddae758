package apijson_test

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	"github.com/rocketcycle/rocketcycle/internal/testkit/theater"
	theaterv1 "github.com/rocketcycle/rocketcycle/internal/testkit/theater/proto/theater/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// BenchmarkSeatMap measures the steps in which an edge turns a worker's result into the response for an end user. A
// quarter of the 1,000 seats have a holder to hide.
func BenchmarkSeatMap(b *testing.B) {
	seats := theater.Seats("hamlet")
	for i, seat := range seats.GetSeats()[:theater.SeatsPerShow/4] {
		seat.State, seat.Holder = theaterv1.Seat_HELD, fmt.Sprint("buyer", i)
	}
	raw, err := proto.Marshal(seats)
	if err != nil {
		b.Fatal(err)
	}
	rules, err := access.NewRules(theaterv1.NewSeat(nil))
	if err != nil {
		b.Fatal(err)
	}
	step := func(name string, f func() error) {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if err := f(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
	step("validate", func() error { return codec.UnmarshalUntrusted(raw, &theaterv1.SeatList{}) })
	step("mask", func() error {
		_, _, err := access.View{Rules: rules, Caller: txn.Caller{EndUser: true, Name: "ann"}}.Response(access.Response{Message: seats})
		return err
	})
	step("encode", func() error {
		_, err := apijson.Marshal(seats)
		return err
	})
}
