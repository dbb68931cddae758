package txnstate

import (
	"bytes"
	"strconv"
	"strings"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The error of an end user's transaction has two audiences. Its response keeps both forms: Response.error is safe for
// the end user, so a reader that knows nothing about this leaks nothing, and StaffError returns the whole text.

// staffCause is the cause of an error, for staff only. It prints as nothing, because a function may copy the text of an
// error into its response.
type staffCause struct{ text string }

func (*staffCause) Error() string { return "" }

// detailStaffCause holds the staffCause of a serialized error, until the transaction responds.
const detailStaffCause = "concealed_cause"

// ErrConcealed returns an error for an end user's transaction, whose cause only staff can see.
func ErrConcealed(code errcode.Code, message, cause string) *txn.Error {
	return txn.Errorf(code, "%s%w", message, &staffCause{cause})
}

// staffCauseOf returns the cause of the ErrConcealed that e is or wraps, or "". Unlike errors.As, it calls no method of
// an application's error, which could panic.
func staffCauseOf(e *txn.Error) string {
	for e != nil {
		if c, ok := e.Unwrap().(*staffCause); ok { //nolint:errorlint // see above
			return c.text
		}
		e, _ = e.Unwrap().(*txn.Error) //nolint:errorlint // see above
	}
	return ""
}

// StaffMessage returns the message of an error in a visit, with any concealed cause.
func StaffMessage(e *rkcyv1.Error) string {
	if cause := e.GetDetails()[detailStaffCause]; cause != "" {
		return e.GetMessage() + ": " + cause
	}
	return e.GetMessage()
}

// StaffError returns the error of r as staff see it, or nil.
func StaffError(r *rkcyv1.Response) *rkcyv1.Error {
	if r.GetStaffMessage() == "" {
		return r.GetError()
	}
	return &rkcyv1.Error{Code: r.GetError().GetCode(), Message: r.GetStaffMessage(), Details: r.GetError().GetDetails()}
}

// concealError makes the error of r, if any, fit for the end user of v, and keeps the whole text for staff.
func concealError(v *rkcyv1.Visit, r *rkcyv1.Response) {
	e := r.GetError()
	if e == nil {
		return
	}
	whole := StaffMessage(e)
	if failure := e.GetDetails()[errdetail.CompensationError]; failure != "" {
		whole += "; a compensation fails with " + failure
	}
	delete(e.GetDetails(), detailStaffCause)
	concealKeys(v, e)
	if whole != e.GetMessage() {
		r.StaffMessage = whole
	}
}

// concealKeys removes from the error of an end user's transaction the keys that the caller has not
// supplied. A function may have found them in hidden instances, and the key of a unique value or an index list is the
// value of a field. It also removes the causes that are meant for operators.
func concealKeys(v *rkcyv1.Visit, e *rkcyv1.Error) {
	call := v.GetTxn().GetCall()
	supplied := func(key string) bool { return key == call.GetKey() || bytes.Contains(call.GetPayload(), []byte(key)) }
	var keys []string
	if strings.Contains(e.GetMessage(), `"`) { // otherwise it quotes no key
		keys = append(keys, e.GetDetails()[errdetail.Key], v.GetTarget().GetKey())
		for _, s := range NamedBy(v) {
			keys = append(keys, s.GetKey())
		}
	}
	for _, key := range keys {
		if quoted := strconv.Quote(key); strings.Contains(e.GetMessage(), quoted) && !supplied(key) {
			e.Message = strings.ReplaceAll(e.GetMessage(), quoted, concealed)
		}
	}
	if !supplied(e.GetDetails()[errdetail.Key]) {
		delete(e.GetDetails(), errdetail.Key)
	}
	for _, name := range []string{errdetail.CompensationError, errdetail.ReplayError} {
		if e.GetDetails()[name] != "" {
			e.Details[name] = concealed
		}
	}
}

// concealed replaces a text that an end user may not see.
const concealed = "(not shown)"
