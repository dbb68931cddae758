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

// each calls set for the members of an object that are not null, and returns the first error. It goes on after one, so
// that even the rejection of a request has its ID.
func (f fields) each(object []byte, set func(field protowire.Number, value []byte) error) error {
	members, first := membersOf(object)
	var seen uint64
	for members.next() {
		switch field := f[string(members.name)]; {
		case field == 0 && first == nil:
			first = fmt.Errorf("unknown field %q", members.name)
		case seen&(1<<field) != 0 && first == nil:
			first = fmt.Errorf("field %q is given twice", members.name)
		default:
			seen |= 1 << field
			if string(members.value) == "null" {
				continue
			}
			if err := set(field, members.value); err != nil && first == nil {
				first = fmt.Errorf("%s: %w", members.name, err)
			}
		}
	}
	return first
}

func splitJSON(requests [][]byte, data []byte) (_ [][]byte, cancels []string, err error) {
	if err := checkJSON(data); err != nil {
		return nil, nil, err
	}
	err = frameFields.each(data, func(field protowire.Number, value []byte) error {
		list, err := elementsOf(value)
		for err == nil && len(requests)+len(cancels) <= MaxItems && list.next() {
			if field == frameRequests {
				requests = append(requests, list.value)
				continue
			}
			var id string
			id, err = stringOf(list.value, "")
			cancels = append(cancels, id)
		}
		return err
	})
	return requests, cancels, err
}

func (d *Decoder) requestFromJSON(data []byte) (r Request, err error) {
	err = envelopeFields.each(data, func(field protowire.Number, value []byte) (err error) {
		switch field {
		case envelopeMethod:
			r.Method, err = stringOf(value, d.method)
		case envelopeID:
			r.ID, err = stringOf(value, "")
		case envelopeKey:
			r.Key, err = stringOf(value, "")
		case envelopeHeaders:
			r.Header, err = headerFromJSON(value)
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
	})
	d.method = r.Method
	return r, err
}

func headerFromJSON(object []byte) (header []Field, _ error) {
	members, err := membersOf(object)
	for err == nil && members.next() {
		f := Field{Name: string(bytes.ToLower(members.name))}
		f.Value, err = stringOf(members.value, "")
		switch {
		case len(header) == maxHeaders:
			return nil, errHeaders
		case indexOf(header, f.Name) >= 0:
			return nil, fmt.Errorf("%q is given twice", f.Name)
		}
		header = append(header, f)
	}
	return header, err
}

// EnvelopeFromJSON decodes a single envelope.
func EnvelopeFromJSON(data []byte) (*edgev1.Envelope, error) {
	if err := checkJSON(data); err != nil {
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
	if err := checkJSON(data); err != nil {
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
	members, err := membersOf(object)
	if err != nil {
		return object
	}
	var out [][]byte
	var body []byte
	for members.next() {
		value := members.value
		if string(members.name) == "body" {
			body = replace(value)
			continue
		}
		if list, err := elementsOf(value); err == nil {
			var elements [][]byte
			for list.next() {
				elements = append(elements, replaceBodies(list.value, replace))
			}
			value = fmt.Appendf(nil, "[%s]", bytes.Join(elements, []byte(",")))
		}
		out = append(out, fmt.Appendf(appendString(nil, string(members.name)), ":%s", value))
	}
	if len(body) > 0 {
		out = append(out, fmt.Appendf(nil, `"body":%s`, body))
	}
	return fmt.Appendf(nil, "{%s}", bytes.Join(out, []byte(",")))
}
