package frame

import (
	"encoding/base64"
	"slices"
	"strings"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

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
	// Body is nil at the end of a watch.
	Body []byte
	// Header may repeat a name.
	Header []Field
}

// AppendResponse appends a response to a ServerFrame. JSON frames cannot be extended, so b must be empty for them.
func (c Codec) AppendResponse(b []byte, id string, r *Response) (_ []byte, err error) {
	header := joined(r.Header)
	if c == JSON {
		return toJSON(&edgev1.ServerFrame{Responses: []*edgev1.Response{r.message(id, header)}})
	}
	tag, outcome := byte(responseBody), r.Body
	switch {
	case r.Status != nil:
		tag = responseError
		outcome, err = proto.Marshal(r.Status.Proto())
	case r.Pending != nil:
		tag = responsePending
		outcome, err = proto.Marshal(r.Pending)
	}
	if err != nil {
		return b, err
	}
	size := sizeOf(len(id)) + sizeOfHeader(header)
	if outcome != nil {
		size += sizeOf(len(outcome))
	}
	b = appendField(appendPrefix(b, frameResponses, size), responseID, id)
	if outcome != nil {
		b = appendField(b, tag, outcome)
	}
	return appendHeader(b, responseHeaders, header), nil
}

func (r *Response) message(id string, header []Field) *edgev1.Response {
	out := &edgev1.Response{RequestId: id, Outcome: &edgev1.Response_Body{Body: r.Body}, Headers: map[string]string{}}
	switch {
	case r.Status != nil:
		out.Outcome = &edgev1.Response_Error{Error: r.Status.Proto()}
	case r.Pending != nil:
		out.Outcome = &edgev1.Response_Pending{Pending: r.Pending}
	}
	for _, f := range header {
		out.Headers[f.Name] = f.Value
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
	all := fields{rest: data}
	for all.next() {
		if all.tag != frameResponses {
			continue
		}
		var id []byte
		one := fields{rest: all.bytes}
		for one.next() {
			if one.tag == responseID {
				id = one.bytes
			}
		}
		if one.err != nil {
			return one.err
		}
		f(id, all.bytes)
	}
	return all.err
}

// Outcome returns the body of the response, or its status as an error. A pending response has an empty body.
func (e Encoded) Outcome() (body []byte, err error) {
	for f := (fields{rest: e}); f.next(); {
		switch f.tag {
		case responseBody:
			body = f.bytes
		case responseError:
			st := &spb.Status{}
			if proto.Unmarshal(f.bytes, st) != nil || st.GetCode() == 0 {
				return nil, errMalformed
			}
			return nil, status.ErrorProto(st)
		}
	}
	return body, nil
}

// Header returns the value of one header, or "".
func (e Encoded) Header(name string) string {
	for f := (fields{rest: e}); f.next(); {
		if f.tag != responseHeaders {
			continue
		}
		if n, value, _ := entry(f.bytes); string(n) == name {
			return string(value)
		}
	}
	return ""
}

// Metadata returns all headers. It splits the values of binary headers, and of the header named list.
func (e Encoded) Metadata(list string) metadata.MD {
	md := metadata.MD{}
	for f := (fields{rest: e}); f.next(); {
		if f.tag != responseHeaders {
			continue
		}
		rawName, value, _ := entry(f.bytes)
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
