package engine

import (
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

// listSteps is the number of the field StepList.steps.
const listSteps = 1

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

// details appends the transaction and its calls to an encoded response. Its fields are scratch messages, which hold
// shallow copies without the parts that are left out.
type details struct {
	txn    rkcyv1.Transaction
	key    rkcyv1.Idempotency
	step   rkcyv1.Step
	result rkcyv1.StepResult
}

// appendTxn sets the field Response.txn. It keeps what describes the request, and omits what only routes it, and the
// secret. level applies to the request.
func (d *details) appendTxn(response []byte, t *rkcyv1.Transaction, level detail) []byte {
	d.txn = rkcyv1.Transaction{
		Id: t.GetId(), SubmitTimeMs: t.GetSubmitTimeMs(), DeadlineMs: t.GetDeadlineMs(), EffectiveTimeMs: txnstate.DueMs(t),
		Mode: t.GetMode(), Call: d.reduce(t.GetCall(), level), Headers: t.GetHeaders(), Explain: t.GetExplain(), Request: t.GetRequest(),
		Caller: t.GetCaller(), CallerName: t.GetCallerName(), CallerTenant: t.GetCallerTenant(), EndUser: t.GetEndUser(),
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

// appendCalls sets the field Response.calls.
func (d *details) appendCalls(response []byte, calls []*rkcyv1.Step, level detail) []byte {
	w := codec.Writer{Bytes: response}
	list := w.Begin(responseCalls)
	for _, s := range calls {
		s = d.reduce(s, level)
		if s.GetResult().GetError() != nil || len(s.GetCalls()) > 0 { // see appendResponse
			w.Message(listSteps, s)
		} else {
			w.Trusted(listSteps, s)
		}
	}
	w.End(list)
	if level == outline { // so that readers can tell omitted values from empty ones
		w.Number(responseOutline, 1)
	}
	return serialized(w.Bytes, w.Err)
}

// reduce returns what a level keeps of s. The result is valid until the next call.
func (d *details) reduce(s *rkcyv1.Step, level detail) *rkcyv1.Step {
	if len(s.GetResult().GetCancelled()) > 0 { // they are the requests of other transactions, and of other callers
		s = codec.Clone(s)
		s.Result.Cancelled = nil
	}
	if level == complete || level == recorded && len(s.GetPayload()) <= maxRecordedPayload {
		return s
	}
	d.step = rkcyv1.Step{
		Concern: s.GetConcern(), Key: s.GetKey(), Command: s.GetCommand(), Access: s.GetAccess(), Function: s.GetFunction(),
		Compensation: s.GetCompensation(), CompensateWithResult: s.GetCompensateWithResult(), Precondition: s.GetPrecondition(),
		NewKey: s.GetNewKey(), External: s.GetExternal(), Owner: s.GetOwner(), Wait: s.GetWait(), Calls: s.GetCalls(),
		AsCaller: s.GetAsCaller(), Trusted: s.GetTrusted(), TrustsScheduled: s.GetTrustsScheduled(),
	}
	if level == recorded {
		d.step.OmittedPayloadBytes = uint32(len(s.GetPayload()))
		d.step.Result = s.GetResult()
	} else if r := s.GetResult(); r != nil {
		d.result = rkcyv1.StepResult{
			Version: r.GetVersion(), Error: r.GetError(), Uncertain: r.GetUncertain(), TimeMs: r.GetTimeMs(),
			Undone: r.GetUndone(), OwnVersion: r.GetOwnVersion(), Retry: r.GetRetry(),
		}
		d.step.Result = &d.result
	}
	return &d.step
}
