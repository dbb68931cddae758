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
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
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
	return r.appendProto(b, id, header)
}

func (r *Response) appendProto(b []byte, id string, header []Field) (_ []byte, err error) {
	field, outcome := byte(responseBody), r.Body
	switch {
	case r.Status != nil:
		field = responseError
		outcome, err = codec.Marshal(r.Status.Proto())
	case r.Pending != nil:
		field = responsePending
		outcome, err = codec.Marshal(r.Pending)
	}
	if err != nil {
		return b, err
	}
	b, c := codec.Reserve(b, 3+headerFields(header), len(id)+len(outcome)+headerBytes(header))
	response := c.Begin(frameResponses).Widen()
	c = response.Text(responseID, id)
	if outcome != nil || field != responseBody { // an empty body differs from none
		c = c.Length(field, len(outcome)).Raw(wire.View(outcome))
	}
	return putHeader(c, responseHeaders, header).EndWide(response).UpTo(b), nil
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

// Encoded is an edgev1.Response in protobuf, divided into its parts.
type Encoded struct {
	// failure is nil unless the response has an error. rest begins with the first header.
	body, failure, rest []byte
	// Size is the length of the whole response.
	Size int
}

// Responses calls f for each response in a ServerFrame in protobuf.
func Responses(data []byte, f func(id []byte, r Encoded)) error {
	all := codec.Reader{Rest: data}
	for all.Next() {
		if all.Field != frameResponses {
			continue
		}
		var id []byte
		raw, e := all.Data, Encoded{Size: len(all.Data)}
		for i := 0; i < len(raw); {
			tag, start, end := codec.FieldAt(wire.View(raw), i)
			switch {
			case tag == 0:
				return codec.ErrMalformed
			case tag == responseID<<3|codec.Delimited:
				id = raw[start:end]
			case tag == responseBody<<3|codec.Delimited:
				e.body = raw[start:end:end]
			case tag == responseError<<3|codec.Delimited:
				e.failure = raw[start:end]
			case tag == responseHeaders<<3|codec.Delimited && e.rest == nil:
				e.rest = raw[i:]
			}
			i = end
		}
		f(id, e)
	}
	return all.Err
}

// Outcome returns the body of the response, or its status as an error. A pending response has an empty body.
func (e *Encoded) Outcome() (body []byte, err error) {
	if e.failure == nil {
		return e.body, nil
	}
	st := &spb.Status{}
	if proto.Unmarshal(e.failure, st) != nil || st.GetCode() == 0 {
		return nil, codec.ErrMalformed
	}
	return nil, status.ErrorProto(st)
}

// Header returns the value of one header, or "".
func (e *Encoded) Header(name string) string {
	for f := (codec.Reader{Rest: e.rest}); f.Next(); {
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
func (e *Encoded) Metadata(list string) metadata.MD {
	md := metadata.MD{}
	for f := (codec.Reader{Rest: e.rest}); f.Next(); {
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
