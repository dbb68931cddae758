package txnsubmit

import (
	"crypto/rand"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

const (
	// idBytes is the number of random bytes in an id, and randomBytes that in a transaction.
	idBytes     = 8
	randomBytes = idBytes + secretBytes
	// drawsAtOnce is the number of transactions whose random bytes a Round reads together. A single call pays for clearing
	// that room.
	drawsAtOnce = 8
)

// A Round is a group of transactions that one goroutine starts without a pause, such as those of a frame. They share a
// reading of the clock, and the calls for random bytes. The zero value is ready to use.
type Round struct {
	// Began is when the round began, by time.Now. The default is the start of its first transaction.
	Began time.Time
	// Size is the number of transactions to expect.
	Size int

	// now is Began by Config.Now.
	now time.Time
	// random[:unused] has not been handed out.
	random [drawsAtOnce * randomBytes]byte
	unused int
}

func (r *Round) begin(clock func() time.Time) {
	if r.Began.IsZero() {
		r.Began = time.Now()
	}
	if r.now.IsZero() {
		r.now = clock()
	}
}

// next returns the id and the secret of another transaction.
func (r *Round) next() (txn.ID, [secretBytes]byte) {
	if r.unused == 0 {
		r.draw()
	}
	r.unused -= randomBytes
	r.Size--
	own := r.random[r.unused:]
	return txnctx.NewID(r.Began, [idBytes]byte(own)), [secretBytes]byte(own[idBytes:])
}

// draw reads the random bytes of the next transactions. It reads them into a variable of its own, because the race detector
// moves that to the heap, and would otherwise move every Round there.
func (r *Round) draw() {
	var drawn [drawsAtOnce * randomBytes]byte
	r.unused = min(max(r.Size, 1), drawsAtOnce) * randomBytes
	_, _ = rand.Read(drawn[:r.unused]) // never fails
	r.random = drawn
}
