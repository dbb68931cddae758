package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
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

// listSteps is the number of the field StepList.steps.
const listSteps = 1

// appendResponse appends the encoding of r. Like the other encoders of this file, it skips the checks of package codec
// if a message has no error and no headers: all its other strings come from a decoded visit or a validated step.
func appendResponse(b []byte, r *rkcyv1.Response) []byte {
	// An error may have any text from the application, so its UTF-8 has to be checked.
	if r.GetError() != nil {
		return serialized(codec.Append(b, r))
	}
	return codec.AppendTrusted(b, r)
}

// details appends the transaction and its calls to an encoded response. Its fields are scratch messages, which hold
// shallow copies without the parts that are left out.
type details struct {
	txn    rkcyv1.Transaction
	key    rkcyv1.Idempotency
	step   rkcyv1.Step
	result rkcyv1.StepResult
}

// appendTxn sets the field Response.txn. It keeps what describes the request, and omits what only routes it, and the
// secret. It omits the request's payload unless payload is true.
func (d *details) appendTxn(response []byte, t *rkcyv1.Transaction, payload bool) []byte {
	d.txn = rkcyv1.Transaction{
		Id: t.GetId(), SubmitTimeMs: t.GetSubmitTimeMs(), DeadlineMs: t.GetDeadlineMs(), EffectiveTimeMs: protocol.DueMs(t),
		Mode: t.GetMode(), Call: t.GetCall(), Headers: t.GetHeaders(), Explain: t.GetExplain(), Request: t.GetRequest(),
		Caller: t.GetCaller(), CallerName: t.GetCallerName(), CallerTenant: t.GetCallerTenant(), EndUser: t.GetEndUser(),
	}
	if !payload {
		d.txn.Call = d.withoutValues(t.GetCall())
	}
	d.key.Key = t.GetIdempotency().GetKey()
	if d.key.Key != "" {
		d.txn.Idempotency = &d.key
	}
	w := codec.Writer{Bytes: response}
	if len(d.txn.Headers) > 0 { // see appendResponse
		w.Message(responseTxn, &d.txn)
	} else {
		w.Trusted(responseTxn, &d.txn)
	}
	return serialized(w.Bytes, w.Err)
}

// appendCalls sets the field Response.calls. Unless values is true, it omits the calls' payloads and the values of
// their results.
func (d *details) appendCalls(response []byte, calls []*rkcyv1.Step, values bool) []byte {
	w := codec.Writer{Bytes: response}
	list := w.Begin(responseCalls)
	for _, s := range calls {
		if !values {
			s = d.withoutValues(s)
		}
		if s.GetResult().GetError() != nil || len(s.GetCalls()) > 0 { // see appendResponse
			w.Message(listSteps, s)
		} else {
			w.Trusted(listSteps, s)
		}
	}
	w.End(list)
	if !values { // so that readers can tell omitted values from empty ones
		w.Number(responseOutline, 1)
	}
	return serialized(w.Bytes, w.Err)
}

// withoutValues returns s without its payload and the value of its result. The result is valid until the next call.
func (d *details) withoutValues(s *rkcyv1.Step) *rkcyv1.Step {
	d.step = rkcyv1.Step{
		Concern: s.GetConcern(), Key: s.GetKey(), Command: s.GetCommand(), Access: s.GetAccess(), Function: s.GetFunction(),
		Compensation: s.GetCompensation(), CompensateWithResult: s.GetCompensateWithResult(), Precondition: s.GetPrecondition(),
		NewKey: s.GetNewKey(), ExternalMs: s.GetExternalMs(), Owner: s.GetOwner(), Wait: s.GetWait(), Calls: s.GetCalls(),
		AsCaller: s.GetAsCaller(),
	}
	if r := s.GetResult(); r != nil {
		d.result = rkcyv1.StepResult{
			Version: r.GetVersion(), Error: r.GetError(), Uncertain: r.GetUncertain(), TimeMs: r.GetTimeMs(),
			Undone: r.GetUndone(), OwnVersion: r.GetOwnVersion(),
		}
		d.step.Result = &d.result
	}
	return &d.step
}
