package rpcstatus

import (
	"encoding/base64"
	"maps"
	"slices"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

const (
	// maxStatusBytes limits a status that is sent in headers, as gRPC and gRPC-Web do. A client or a proxy that gets too
	// many bytes of headers reports an error of its own instead. By default, Python's and Java's clients accept 8 KiB,
	// and nginx 4 KiB, of which the other headers need a part.
	maxStatusBytes = 3 << 10
	// maxEssentialBytes limits each detail that is never omitted, so that all of them fit.
	maxEssentialBytes = 64
)

// FitError is like FitStatus for the error of a gRPC handler.
func FitError(err error) error {
	if st, ok := status.FromError(err); ok && err != nil {
		return FitStatus(st).Err()
	}
	return err
}

// FitStatus shortens st to maxStatusBytes. It keeps the code, the reason, and whatever package outcome reads.
func FitStatus(st *status.Status) *status.Status {
	// A plan is the response to an operator's request, and is useless in part.
	if statusBytes(st) <= maxStatusBytes || ReasonOf(st) == errreason.Explained {
		return st
	}
	for limit := maxStatusBytes; ; limit = limit * 3 / 4 {
		if short := shorten(st, limit); statusBytes(short) <= maxStatusBytes || limit < maxEssentialBytes {
			return short
		}
	}
}

// statusBytes returns the size of the values of grpc-message and grpc-status-details-bin, which repeats the message.
func statusBytes(st *status.Status) int {
	n := len(st.Message()) + base64.StdEncoding.EncodedLen(proto.Size(st.Proto()))
	for _, c := range []byte(st.Message()) {
		if c < ' ' || c > '~' || c == '%' { // it is percent-encoded
			n += 2
		}
	}
	return n
}

// shorten returns st with at most limit bytes of its message, and as many of its optional details. Such a detail is whole
// or omitted, because a program would take a part of it for its value.
func shorten(st *status.Status, limit int) *status.Status {
	out, room := status.New(st.Code(), Elide(st.Message(), limit)), limit
	if info := outcome.Info(st); info != nil { // a copy
		for _, key := range slices.Sorted(maps.Keys(info.GetMetadata())) {
			switch value := info.GetMetadata()[key]; {
			case isEssential(key):
				info.Metadata[key] = Elide(value, maxEssentialBytes)
			case len(key)+len(value) <= room:
				room -= len(key) + len(value)
			default:
				delete(info.Metadata, key)
			}
		}
		out = withDetail(out, info)
	}
	if wait, requested := outcome.RetryDelay(st); requested {
		out = RetriableIn(wait, out)
	}
	p := out.Proto()
	for _, d := range st.Proto().GetDetails() {
		added := d.MessageIs(&errdetails.ErrorInfo{}) || d.MessageIs(&errdetails.RetryInfo{})
		if size := proto.Size(d); !added && size <= room {
			p.Details = append(p.Details, d)
			room -= size
		}
	}
	return status.FromProto(p)
}

// isEssential reports whether a client needs the detail with the given key to tell what has become of its request.
func isEssential(key string) bool {
	return access.IsOutcomeDetail(key) || slices.Contains(retryDetails, key) || key == errdetail.Field
}

// Elide shortens text to at most limit bytes. It removes the middle, because an error ends with its remedy or its outcome.
func Elide(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	half := (limit - len("…")) / 2
	return strings.ToValidUTF8(text[:half]+"…"+text[len(text)-half:], "")
}
