package meter

import (
	"fmt"
	"math/rand/v2"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// A run has a setup, a warm-up and a measured part. Most workloads have these numbers of batches in the last two.
const (
	warmUpBatches   = 24
	measuredBatches = 16
)

// Workload is an application with its data and its requests. It has state, and so serves one run.
type Workload struct {
	// Concerns lists the Concerns, without those of their indexes. The first coordinates the idempotency keys.
	Concerns  []rkcyimpl.Concern
	Functions []txn.Function

	// Stored returns an encoded row of the database, or nil if there is none. If Stored is nil, the database is empty.
	Stored func(concern, key string) []byte
	// Filtered maps each Concern that gets a filter of its existing keys to those keys. Without a filter, a create needs
	// a load. If the database is empty, all Concerns get one.
	Filtered map[string][]string
	// Setup lists transactions that run first, one after another. They must commit.
	Setup []Request

	// Next returns the next request of the warm-up or the measured part.
	Next func() Request
	// BatchSize is the number of requests that arrive together.
	BatchSize int
	// WarmUp and Measured are numbers of batches. Zero selects the default.
	WarmUp, Measured int
	// Tunnel makes the requests arrive encoded, as they do from the edge of another process.
	Tunnel bool
	// Workers is the number of engines that share the partitions. The default is 1.
	Workers int

	// Refusal is the code with which each request of Next must fail. If it is zero, they must commit.
	Refusal errcode.Code
	// Misses is the number of rows that each measured transaction must load.
	Misses int
}

// Request is a call of a client.
type Request struct {
	Step txn.Step
	// User is the name of the end user who calls. If it is empty, the caller is not authenticated, and has all rights.
	User string
}

// Definition names a workload.
type Definition struct {
	Name string
	New  func() *Workload
}

// Workloads returns all workloads.
func Workloads() []Definition {
	return []Definition{
		{"hot", hotTrades},
		{"user", userTrades},
		{"lone", loneTrades},
		{"order", newOrders},
		{"tunnel", tunneledTrades},
		{"reserve", reservations},
		{"soldout", refusedReservations},
		{"wallet", lotteryPulls},
		{"update", updates},
		{"span", spanningTrades},
		{"miss", coldTrades},
		{"exchange", exchangeOrders},
	}
}

// newRandom returns the source of a workload's choices.
func newRandom() *rand.Rand {
	return rand.New(rand.NewPCG(1, 2)) //nolint:gosec // every run must make the same choices
}

// encode returns a row for Workload.Stored.
func encode(m proto.Message) []byte {
	raw, err := proto.Marshal(m)
	if err != nil {
		panic(fmt.Sprintf("meter: cannot encode a row of a workload: %v", err))
	}
	return raw
}
