package engine

import (
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The fields of rkcyv1.Response in which a reply and an outcome record differ. They are appended to the part that
// both share, so that it is encoded only once.
const (
	responseEdge    = 2
	responseTxn     = 15
	responseEnded   = 16
	responseCalls   = 17
	responseOutline = 24
)

// The numbers of the fields StepList.steps and Transaction.call.
const listSteps, txnCall = 1, 7

// maxRecordedPayload is the size of the largest payload that an outcome record keeps. The history lasts for weeks, and
// an end user can pad any request, even one that fails. A part of a payload could be neither decoded nor masked.
const maxRecordedPayload = 4 << 10

// detail says how much of a step is encoded.
type detail int

const (
	// outline omits the payload and the value of the result.
	outline detail = iota
	// recorded omits only a payload above maxRecordedPayload.
	recorded
	complete
)

// appendResponse appends the encoding of r. Like the other encoders of this file, it skips the checks of package codec
// if a message has no error and no headers: all its other strings come from a decoded visit or a validated step.
func appendResponse(b []byte, r *rkcyv1.Response) []byte {
	// An error may have any text from the application, so its UTF-8 has to be checked.
	if r.GetError() != nil {
		return serialized(codec.Append(b, r))
	}
	return codec.AppendTrusted(b, r)
}

// details appends the transaction to an encoded response. Its fields are scratch messages, which hold
// shallow copies without the parts that are left out.
type details struct {
	txn rkcyv1.Transaction
	key rkcyv1.Idempotency
}

// appendTxn sets the field Response.txn. It keeps what describes the request, and omits what only routes it, and the
// secret. level applies to the request.
func (d *details) appendTxn(response []byte, t *rkcyv1.Transaction, level detail) []byte {
	d.txn = rkcyv1.Transaction{
		Id: t.GetId(), SubmitTimeMs: t.GetSubmitTimeMs(), DeadlineMs: t.GetDeadlineMs(), EffectiveTimeMs: txnstate.DueMs(t),
		Mode: t.GetMode(), Headers: t.GetHeaders(), Explain: t.GetExplain(), Request: t.GetRequest(),
		Caller: t.GetCaller(), CallerName: t.GetCallerName(), CallerTenant: t.GetCallerTenant(), EndUser: t.GetEndUser(),
	}
	d.key.Key = t.GetIdempotency().GetKey()
	if d.key.Key != "" {
		d.txn.Idempotency = &d.key
	}
	w := codec.Writer{Bytes: response}
	start := w.Begin(responseTxn)
	if len(d.txn.Headers) > 0 { // see appendResponse
		w.Bytes = serialized(codec.Append(w.Bytes, &d.txn))
	} else {
		w.Bytes = codec.AppendTrusted(w.Bytes, &d.txn)
	}
	writeStep(&w, txnCall, t.GetCall(), level)
	w.End(start)
	return serialized(w.Bytes, w.Err)
}

// appendCalls sets the field Response.calls.
func appendCalls(response []byte, calls []*rkcyv1.Step, level detail) []byte {
	w := codec.Writer{Bytes: response}
	list := w.Begin(responseCalls)
	for _, s := range calls {
		writeStep(&w, listSteps, s, level)
	}
	w.End(list)
	if level == outline { // so that readers can tell omitted values from empty ones
		w.Number(responseOutline, 1)
	}
	return serialized(w.Bytes, w.Err)
}

// writeStep writes what a level keeps of s, which must not be nil. Every call passes through it, and copying those parts
// to a message for the generated encoder would take three times as long. A test compares it with the fields of Step.
func writeStep(w *codec.Writer, field protowire.Number, s *rkcyv1.Step, level detail) {
	start := w.Begin(field)
	w.Text(1, s.Concern)
	w.Text(2, s.Key)
	w.Text(3, s.Command)
	omitted := level == recorded && len(s.Payload) > maxRecordedPayload
	if level != outline && !omitted {
		w.Data(4, s.Payload)
	}
	w.Number(5, uint64(s.Access))
	w.Text(6, s.Function)
	w.Text(7, s.Compensation)
	writeFlag(w, 8, s.CompensateWithResult)
	if s.Result != nil {
		writeResult(w, 9, s.Result, level)
	}
	if s.Precondition != nil {
		w.Trusted(10, s.Precondition)
	}
	writeFlag(w, 11, s.NewKey)
	writeFlag(w, 12, s.External)
	w.Text(13, s.Owner)
	if s.Wait != nil {
		w.Trusted(14, s.Wait)
	}
	for _, call := range s.Calls {
		w.Message(15, call) // it may have an error; see appendResponse
	}
	writeFlag(w, 16, s.AsCaller)
	if omitted {
		w.Number(17, uint64(len(s.Payload)))
	}
	writeFlag(w, 60, s.Trusted)
	writeFlag(w, 61, s.TrustsScheduled)
	w.End(start)
}

// writeResult is like writeStep. No level keeps StepResult.cancelled, which holds the requests of other callers.
func writeResult(w *codec.Writer, field protowire.Number, r *rkcyv1.StepResult, level detail) {
	start := w.Begin(field)
	if level != outline {
		w.Data(1, r.Value)
	}
	w.Number(2, r.Version)
	if r.Error != nil {
		w.Message(3, r.Error) // see appendResponse
	}
	writeFlag(w, 4, r.Uncertain)
	w.Number(5, uint64(r.TimeMs))
	writeFlag(w, 6, r.Undone)
	w.Number(7, r.OwnVersion)
	if r.Retry != nil {
		w.Trusted(8, r.Retry)
	}
	w.End(start)
}

func writeFlag(w *codec.Writer, field protowire.Number, set bool) {
	if set {
		w.Number(field, 1)
	}
}
