package rpcstatus

import (
	"context"
	"maps"
	"slices"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// retryDetails lists the details of an error, other than its outcome, that a client needs to retry the request or to
// report the error.
var retryDetails = []string{errdetail.TxnID, errdetail.ErrorID, errdetail.RetryAfter}

// endUserStatus returns an error status as an end user may see it. The visibility rules apply to its details. If
// the server is at fault, the message is replaced. Otherwise it loses its notes for staff.
func (f Mapper) endUserStatus(ctx context.Context, st *status.Status) *status.Status {
	if !access.WithholdsMessage(TxnCode(st.Code()), outcome.Info(st).GetMetadata()) {
		visible := f.Rules.Filter(access.CallerFrom(ctx), st.Proto()).(*spb.Status)
		visible.Message = Elide(f.Notes.Withhold(visible.GetMessage()), maxEndUserMessage)
		return status.FromProto(visible)
	}
	message := "internal error"
	if st.Code() == codes.Unavailable {
		message = "the service is unavailable"
	}
	var kept map[string]string
	var retry *errdetails.RetryInfo
	for _, detail := range st.Details() {
		switch d := detail.(type) {
		case *errdetails.ErrorInfo:
			kept = d.GetMetadata()
			maps.DeleteFunc(kept, func(key, _ string) bool { return !access.IsOutcomeDetail(key) && !slices.Contains(retryDetails, key) })
		case *errdetails.RetryInfo:
			retry = d
		}
	}
	if kept[errdetail.Outcome] == errdetail.OutcomeUnknown {
		message += "; the request may have taken effect"
	}
	out := New(st.Code(), ReasonOf(st), kept, "%s", message)
	if retry != nil {
		out = withDetail(out, retry)
	}
	return out
}

// WithoutNotes returns st without the notes for staff in its message. It is for the errors that ClientStatus does not
// see, or sees before the caller is known.
func (f Mapper) WithoutNotes(st *status.Status) *status.Status {
	public := f.Notes.Withhold(st.Message())
	if public == st.Message() {
		return st
	}
	p := st.Proto()
	p.Message = public
	return status.FromProto(p)
}

// maxEndUserMessage limits an error message to an end user, in bytes. It may quote the request, and errors are sent
// regardless of the memory that is left.
const maxEndUserMessage = admission.SmallBytes
