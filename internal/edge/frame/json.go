package frame

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonread"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

var (
	frameFields    = fieldsOf(&edgev1.ClientFrame{})
	envelopeFields = fieldsOf(&edgev1.Envelope{})
)

// fields maps both names of each field of a message to its number.
type fields map[string]protowire.Number

func fieldsOf(m proto.Message) fields {
	out, all := fields{}, m.ProtoReflect().Descriptor().Fields()
	for i := range all.Len() {
		fd := all.Get(i)
		out[fd.TextName()], out[fd.JSONName()] = fd.Number(), fd.Number()
	}
	return out
}

// each reads an object, and calls set for its members that are not null, to consume their values. It returns the first
// error, but goes on after that, so that even the rejection of a request has its ID.
func (f fields) each(in *jsonread.Reader, set func(field protowire.Number) error) (first error) {
	if err := enter(in, '{'); err != nil {
		return err
	}
	var seen uint64
	for in.More() {
		name := in.Name()
		field := f[string(name)]
		repeated := seen&(1<<field) != 0
		seen |= 1 << field
		switch {
		case field == 0 || repeated:
			in.Value()
			if first == nil && field == 0 {
				first = fmt.Errorf("unknown field %q", name)
			} else if first == nil {
				first = fmt.Errorf("field %q is given twice", name)
			}
		case !in.Null():
			if err := set(field); err != nil && first == nil {
				first = fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	return first
}

func splitJSON(requests [][]byte, data []byte) (_ [][]byte, cancels []string, err error) {
	err = readJSON(data, func(in *jsonread.Reader) error {
		return frameFields.each(in, func(field protowire.Number) (first error) {
			if err := enter(in, '['); err != nil {
				return err
			}
			for in.More() {
				switch value := in.Value(); {
				case first != nil, len(requests)+len(cancels) > MaxItems: // the frame will be rejected
				case field == frameRequests:
					requests = append(requests, value)
				default:
					var id string
					id, first = stringOf(value, "")
					cancels = append(cancels, id)
				}
			}
			return first
		})
	})
	return requests, cancels, err
}

func (d *Decoder) requestFromJSON(data []byte) (r Request, err error) {
	err = readJSON(data, func(in *jsonread.Reader) error {
		return envelopeFields.each(in, func(field protowire.Number) error { return d.readField(in, field, &r) })
	})
	d.method = r.Method
	return r, err
}

// readField consumes the value of a field of an envelope.
func (d *Decoder) readField(in *jsonread.Reader, field protowire.Number, r *Request) (err error) {
	if field == envelopeHeaders {
		r.Header, err = readHeader(in)
		return err
	}
	switch value := in.Value(); field {
	case envelopeMethod:
		r.Method, err = stringOf(value, d.method)
	case envelopeID:
		r.ID, err = stringOf(value, "")
	case envelopeKey:
		r.Key, err = stringOf(value, "")
	case envelopeTimeout:
		var timeout durationpb.Duration
		if protojson.Unmarshal(value, &timeout) != nil || timeout.AsDuration() <= 0 {
			return errors.New(`not a duration greater than 0, such as "1.5s"`)
		}
		r.Timeout = timeout.AsDuration()
	case envelopeBody:
		r.Body = value
	case envelopeAccepted:
		r.Accepted = string(value) == "true"
		if !r.Accepted && string(value) != "false" {
			return errors.New("neither true nor false")
		}
	}
	return err
}

func readHeader(in *jsonread.Reader) (header []Field, err error) {
	if err := enter(in, '{'); err != nil {
		return nil, err
	}
	for in.More() {
		name, value := in.Name(), in.Value()
		if err != nil {
			continue
		}
		f := Field{Name: string(bytes.ToLower(name))}
		f.Value, err = stringOf(value, "")
		switch {
		case len(header) == maxHeaders:
			header, err = nil, errHeaders
		case indexOf(header, f.Name) >= 0:
			header, err = nil, fmt.Errorf("%q is given twice", f.Name)
		default:
			header = append(header, f)
		}
	}
	return header, err
}

// EnvelopeFromJSON decodes a single envelope.
func EnvelopeFromJSON(data []byte) (*edgev1.Envelope, error) {
	if err := CheckJSON(data); err != nil {
		return nil, err
	}
	r, err := new(Decoder).requestFromJSON(data)
	if err != nil {
		return nil, err
	}
	r.Body = slices.Clone(r.Body) // the caller may reuse data
	return r.message(), nil
}

// appendJSON is AppendResponse for JSON.
func (r *Response) appendJSON(b []byte, id string, header []Field) ([]byte, error) {
	if len(b) == 0 {
		b = append(b, `{"responses":[`...)
	} else {
		b = append(b[:len(b)-len("]}")], ',')
	}
	b = appendString(append(b, `{"request_id":`...), id)
	separator := `,"headers":{`
	for _, f := range header {
		b = appendString(append(b, separator...), f.Name)
		b = appendString(append(b, ':'), f.Value)
		separator = ","
	}
	if len(header) > 0 {
		b = append(b, '}')
	}
	var err error
	name, value := `,"body":`, r.Body
	switch {
	case r.Status != nil:
		name = `,"error":`
		value, err = compactJSON(r.Status.Proto())
	case r.Pending != nil:
		name = `,"pending":`
		value, err = compactJSON(r.Pending)
	}
	if len(value) > 0 {
		b = append(append(b, name...), value...)
	}
	return append(b, "}]}"...), err
}

// compactJSON encodes a message as protojson does, but without its random spaces.
func compactJSON(m proto.Message) ([]byte, error) {
	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
	var out bytes.Buffer
	err = cmp.Or(err, json.Compact(&out, text))
	return out.Bytes(), err
}

// toJSON encodes a message whose bodies are already JSON.
func toJSON(m proto.Message) ([]byte, error) {
	text, err := compactJSON(m)
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	err = json.Compact(&out, replaceBodies(text, func(encoded []byte) (body []byte) {
		_ = json.Unmarshal(encoded, &body) // cannot fail: protojson has written base64
		return body
	}))
	return out.Bytes(), err
}

func serverFromJSON(data []byte, out *edgev1.ServerFrame) error {
	if err := CheckJSON(data); err != nil {
		return err
	}
	return protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(replaceBodies(data, func(body []byte) []byte {
		encoded, _ := json.Marshal(body) // cannot fail for bytes
		return encoded
	}), out)
}

// replaceBodies replaces the body of an object, or those of the objects in its lists. A body becomes the last member,
// and an empty one is left out.
func replaceBodies(object []byte, replace func([]byte) []byte) []byte {
	in := jsonread.Open(object)
	defer in.Close()
	if !in.Enter('{') {
		return object
	}
	var out [][]byte
	var body []byte
	for in.More() {
		name := string(in.Name())
		switch {
		case name == "body":
			body = replace(in.Value())
		case in.Enter('['):
			var elements [][]byte
			for in.More() {
				elements = append(elements, replaceBodies(in.Value(), replace))
			}
			out = append(out, fmt.Appendf(appendString(nil, name), ":[%s]", bytes.Join(elements, []byte(","))))
		default:
			out = append(out, fmt.Appendf(appendString(nil, name), ":%s", in.Value()))
		}
	}
	if len(body) > 0 {
		out = append(out, fmt.Appendf(nil, `"body":%s`, body))
	}
	return fmt.Appendf(nil, "{%s}", bytes.Join(out, []byte(",")))
}
