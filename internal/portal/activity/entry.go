package activity

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// maxPlaces limits the number of record locations kept per transaction.
	maxPlaces = 200
	// maxSteps limits the number of steps kept per transaction.
	maxSteps = 64
)

// step summarizes a transaction step for display in lists.
type step struct{ concern, key, command string }

// entry summarizes a transaction. It omits payloads and results; a trace rereads the records to get
// them.
type entry struct {
	txnlog.Transaction
	submitted time.Time
	// steps holds the transaction's first maxSteps steps, and stepCount is the total number. Both
	// are unset until a visit has been read.
	steps     []step
	stepCount int
	saga      bool
	// request and caller identify the request that submitted the transaction, and its sender.
	request, caller string
	resumed         bool // a wait ended after the time memory.before, so the response is in the range that is read
	places          []txnlog.Location
	lost            bool // some locations were dropped because of maxPlaces
	// frozen is the state that a trace reports for the transaction, such as txnlog.StateUnknown. It is set only in
	// the private entry from which ServiceConfig.trace builds a trace, never in the journal's index.
	frozen string
}

// failure returns the error of the transaction's response, or nil.
func (e *entry) failure() *rkcyv1.Error { return e.Outcome.Response.GetError() }

// addPlace records the location of one of the transaction's records.
func (e *entry) addPlace(at txnlog.Location) {
	if len(e.places) >= maxPlaces {
		e.lost = true
		return
	}
	e.places = append(e.places, at)
}
