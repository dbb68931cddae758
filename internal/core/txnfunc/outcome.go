package txnfunc

import (
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// conclude sets out, which is empty, to the outcome of a run whose function has returned the given values.
func (t *tx) conclude(response proto.Message, err error, out *Outcome) {
	if t.stopped != nil {
		*out = t.stoppedOutcome()
		return
	}
	// ignored is the first call that has failed, and whose result was never asked for.
	var ignored *call
	outstanding := false
	for _, c := range t.calls {
		if result := c.step.Result; result == nil {
			outstanding = true
		} else if result.Error != nil && !c.seen && ignored == nil {
			ignored = c
		}
	}
	if err == nil {
		err = t.ignoredFailure()
	}
	switch {
	case outstanding && t.saga: // its calls take effect even if the function then fails
		out.State = Suspended
	case err != nil:
		out.State, out.Err = Failed, t.failure(txn.AsError(err))
	case t.unmatched > 0:
		out.State, out.Err = Diverged, t.errMissing(nil)
	case ignored != nil: // the function would otherwise commit without that call
		out.State, out.Err = Failed, ignored.ignoredError()
	case t.call.Precondition != nil && !t.required:
		t.invalid("the request has a precondition, but the function does not call its subject")
		*out = t.stoppedOutcome()
	case outstanding:
		out.State = Suspended
	default:
		value := t.scratch.EncodePlain(response)
		if value == nil {
			value, out.Err = t.encodeResponse(response)
		}
		if out.Err != nil {
			out.State = Invalid
			return
		}
		out.State, out.Result = Returned, t.scratch.Response(value, t.subjectVersion())
	}
}

// stoppedOutcome returns the outcome of a run that has stopped, whatever its function has done since.
func (t *tx) stoppedOutcome() Outcome {
	switch {
	case t.state == Suspended && t.unmatched > maxUnmatched:
		return Outcome{State: Diverged, Err: t.errDiverged("it needs a new result before it has repeated %d of its calls, such as %s "+
			"(a loop over a map with more than %d keys must not call Get; sort the keys)", t.unmatched, t.firstMissing(), maxUnmatched)}
	case t.state <= Waiting:
		return Outcome{State: t.state}
	}
	return Outcome{State: t.state, Err: txn.AsError(t.stopped)}
}

// encodeResponse validates any response, and returns its encoding.
func (t *tx) encodeResponse(response proto.Message) ([]byte, *txn.Error) {
	value, report, err := t.scratch.Encode(response)
	if err != nil {
		return nil, txn.Errorf(errcode.Internal, "the response of function %s cannot be serialized: %w", t.call.GetFunction(), err)
	}
	// After the commit, a caller that uses JSON could get only an error. A read has no effect to hide, and the result of
	// a saga's step goes only to its function. An irreversible saga would get stuck, although all its work is done.
	if isResponse := t.call == t.txn.GetCall(); isResponse && !t.readOnly && !txnstate.IsIrreversible(t.visit) {
		if err := report.CheckJSON(response, value); err != nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "the response of function %s: %w", t.call.GetFunction(), err)
		}
	}
	return value, nil
}

// failure returns the error with which a function has failed. If the function has created it, it is final. If the
// function passes on the error of a call, it stays as retryable as that error was.
func (t *tx) failure(err *txn.Error) *txn.Error {
	for _, c := range t.calls {
		// Adding a detail or some context copies an error, so compare what such a copy keeps.
		got := c.step.GetResult().GetError()
		passedOn := c.seen && got != nil && got.GetCode() == err.Code && strings.Contains(err.Message, got.GetMessage())
		if passedOn && got.GetDetails()[errdetail.NoRetry] == "" {
			return err
		}
	}
	return txnstate.ApplicationError(err)
}

// subjectVersion returns the version of the subject after the last call on it, or 0 if there is no subject.
func (t *tx) subjectVersion() (version uint64) {
	concern, key := t.subject.concern, t.subject.key
	chosen := concern != "" || key != ""
	if !chosen && len(t.calls) > 1 { // most functions begin with two instances
		if a, b := t.calls[0].step.Key, t.calls[1].step.Key; a != "" && b != "" && a != b {
			return 0
		}
	}
	for _, c := range t.calls {
		s := c.step
		if concern == "" && key == "" {
			concern, key = s.Concern, s.Key
		}
		switch {
		case s.Concern == "" && s.Key == "" && s.Function == "": // a sleep
		case s.Function != "" || !codec.SameText(s.Key, key) || !codec.SameText(s.Concern, concern):
			if !chosen {
				return 0
			}
		case s.Command != txnctx.CommandRole: // members with the same role have different versions
			version = s.Result.GetVersion()
		}
	}
	return version
}
