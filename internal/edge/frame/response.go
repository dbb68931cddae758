package frame

import (
	"encoding/base64"
	"slices"
	"strings"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// binarySuffix ends the names of the headers whose values gRPC treats as bytes.
const binarySuffix = "-bin"

// Response is an edgev1.Response without its request ID.
type Response struct {
	// Status is nil on success.
	Status *status.Status
	// Pending, if not nil, replaces the body.
	Pending *edgev1.Pending
	// Body is nil at the end of a subscription.
	Body []byte
	// Header may repeat a name.
	Header []Field
}

// AppendResponse appends a response to a ServerFrame, which must be empty or come from AppendResponse.
func (c Codec) AppendResponse(b []byte, id string, r *Response) ([]byte, error) {
	header := joined(r.Header)
	if c == JSON {
		return r.appendJSON(b, id, header)
	}
	w := codec.Writer{Bytes: b}
	response := w.Begin(frameResponses)
	w.Text(responseID, id)
	switch {
	case r.Status != nil:
		w.Message(responseError, r.Status.Proto())
	case r.Pending != nil:
		w.Message(responsePending, r.Pending)
	case len(r.Body) > 0:
		w.Data(responseBody, r.Body)
	case r.Body != nil:
		w.End(w.Begin(responseBody)) // an empty body differs from none
	}
	writeHeader(&w, responseHeaders, header)
	w.End(response)
	if w.Err != nil {
		return b, w.Err
	}
	return w.Bytes, nil
}

// Message returns the response as a generated message.
func (r *Response) Message(id string) *edgev1.Response {
	out := &edgev1.Response{RequestId: id, Outcome: &edgev1.Response_Body{Body: r.Body}, Headers: mapOf(joined(r.Header))}
	switch {
	case r.Status != nil:
		out.Outcome = &edgev1.Response_Error{Error: r.Status.Proto()}
	case r.Pending != nil:
		out.Outcome = &edgev1.Response_Pending{Pending: r.Pending}
	}
	return out
}

// joined returns headers that fit a map of strings: the values of a name are separated by commas, and binary ones are
// in base64.
func joined(header []Field) []Field {
	fits := true
	for i, f := range header {
		fits = fits && !strings.HasSuffix(f.Name, binarySuffix) && indexOf(header[:i], f.Name) < 0
	}
	if fits {
		return header
	}
	var out []Field
	for _, f := range header {
		if strings.HasSuffix(f.Name, binarySuffix) {
			f.Value = base64.RawStdEncoding.EncodeToString([]byte(f.Value))
		}
		if i := indexOf(out, f.Name); i >= 0 {
			out[i].Value += ", " + f.Value
		} else {
			out = append(out, f)
		}
	}
	return out
}

func indexOf(header []Field, name string) int {
	return slices.IndexFunc(header, func(f Field) bool { return f.Name == name })
}

// Encoded is an edgev1.Response in protobuf.
type Encoded []byte

// Responses calls f for each response in a ServerFrame in protobuf.
func Responses(data []byte, f func(id []byte, r Encoded)) error {
	all := codec.Reader{Rest: data}
	for all.Next() {
		if all.Field != frameResponses {
			continue
		}
		var id []byte
		one := codec.Reader{Rest: all.Data}
		for one.Next() {
			if one.Field == responseID {
				id = one.Data
			}
		}
		if one.Err != nil {
			return one.Err
		}
		f(id, all.Data)
	}
	return all.Err
}

// Outcome returns the body of the response, or its status as an error. A pending response has an empty body.
func (e Encoded) Outcome() (body []byte, err error) {
	for f := (codec.Reader{Rest: e}); f.Next(); {
		switch f.Field {
		case responseBody:
			body = f.Data
		case responseError:
			st := &spb.Status{}
			if proto.Unmarshal(f.Data, st) != nil || st.GetCode() == 0 {
				return nil, codec.ErrMalformed
			}
			return nil, status.ErrorProto(st)
		}
	}
	return body, nil
}

// Header returns the value of one header, or "".
func (e Encoded) Header(name string) string {
	for f := (codec.Reader{Rest: e}); f.Next(); {
		if f.Field != responseHeaders {
			continue
		}
		if n, value, _ := entry(f.Data); string(n) == name {
			return string(value)
		}
	}
	return ""
}

// Metadata returns all headers. It splits the values of binary headers, and of the header named list.
func (e Encoded) Metadata(list string) metadata.MD {
	md := metadata.MD{}
	for f := (codec.Reader{Rest: e}); f.Next(); {
		if f.Field != responseHeaders {
			continue
		}
		rawName, value, _ := entry(f.Data)
		switch name := string(rawName); {
		case strings.HasSuffix(name, binarySuffix):
			for one := range strings.SplitSeq(string(value), ", ") {
				decoded, _ := base64.RawStdEncoding.DecodeString(one) // the edge has encoded it
				md.Append(name, string(decoded))
			}
		case name == list:
			md.Append(name, strings.Split(string(value), ", ")...)
		default:
			md.Append(name, string(value))
		}
	}
	return md
}
