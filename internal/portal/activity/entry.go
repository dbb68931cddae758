package activity

import (
	"slices"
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
	// steps holds the first maxSteps commands that the transaction has called, and stepCount is their total
	// number. Until it has called any, they describe the commands that it is expected to call.
	steps     []step
	stepCount int
	// called is true if steps lists calls that were made. seen is true once a visit has been read.
	called, seen bool
	saga         bool
	function     string
	// request and caller identify the request that submitted the transaction, and its sender.
	request, caller string
	resumed         bool // a wait ended after the time memory.before, so the response is in the range that is read
	places          []txnlog.Location
	lost            bool // some locations were dropped because of maxPlaces
	// incomplete is true if the journal may have evicted an earlier entry for the transaction, with its records.
	incomplete bool
	// frozen is the state that a trace reports for the transaction, such as txnlog.StateUnknown. It is set only in
	// the private entry from which ServiceConfig.trace builds a trace, never in the journal's index.
	frozen string
}

// failure returns the error of the transaction's response, or nil.
func (e *entry) failure() *rkcyv1.Error { return e.Outcome.Response.GetError() }

// addPlace records the location of one of the transaction's records. Above maxPlaces, it drops a location
// from the middle, because the latest records hold the state of a long saga.
func (e *entry) addPlace(at txnlog.Location) {
	if len(e.places) >= maxPlaces {
		e.lost, e.places = true, slices.Delete(e.places, maxPlaces/2, maxPlaces/2+1)
	}
	e.places = append(e.places, at)
}
