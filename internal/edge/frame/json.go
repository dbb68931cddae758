package frame

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// member is a member of a JSON object, with its value unparsed.
type member struct {
	name  string
	value json.RawMessage
}

// object splits a JSON object into its members. It rejects duplicate names.
func object(data []byte) ([]member, error) {
	if !utf8.Valid(data) {
		return nil, errors.New("not valid UTF-8")
	}
	if !json.Valid(data) { // validate the whole input first
		var value any
		return nil, fmt.Errorf("not valid JSON: %w", json.Unmarshal(data, &value))
	}
	if err := CheckEscapes(data); err != nil {
		return nil, err
	}
	d := json.NewDecoder(bytes.NewReader(data))
	if t, err := d.Token(); err != nil || t != json.Delim('{') {
		return nil, errors.New("not a JSON object")
	}
	var out []member
	seen := map[string]bool{}
	for d.More() {
		name, err := d.Token()
		if err != nil {
			return nil, err
		}
		m := member{name: name.(string)} //nolint:forcetypeassert // a JSON object key is always a string
		if seen[m.name] {
			return nil, fmt.Errorf("field %q is given twice", m.name)
		}
		seen[m.name] = true
		if err := d.Decode(&m.value); err != nil {
			return nil, err
		}
		out = append(out, m)
	}
	return out, nil
}

// CheckEscapes returns an error with the position of the first unpaired surrogate escape, such as a
// lone \ud800, in otherwise valid JSON. Without this check, protojson would report an unexpected
// end of input and encoding/json would substitute U+FFFD.
func CheckEscapes(data []byte) error {
	unit := func(at int) rune {
		if at+6 > len(data) || data[at] != '\\' || data[at+1] != 'u' {
			return 0
		}
		n, _ := strconv.ParseUint(string(data[at+2:at+6]), 16, 16)
		return rune(n) //nolint:gosec // the value fits in 16 bits
	}
	for at := 0; ; {
		next := bytes.IndexByte(data[at:], '\\')
		if next < 0 {
			return nil
		}
		at += next
		switch r := unit(at); {
		case !utf16.IsSurrogate(r):
			at += 2
		case utf16.DecodeRune(r, unit(at+6)) != utf8.RuneError:
			at += 12
		default:
			return fmt.Errorf("%s is an unpaired surrogate, not a valid character (at byte %d)", data[at:at+6], at+1)
		}
	}
}

// without removes the named members from a JSON object. It returns the remaining object and the
// removed values.
func without(data []byte, names ...string) (rest []byte, taken map[string]json.RawMessage, err error) {
	members, err := object(data)
	if err != nil {
		return nil, nil, err
	}
	var b bytes.Buffer
	b.WriteByte('{')
	taken = map[string]json.RawMessage{}
next:
	for _, m := range members {
		for _, name := range names {
			if m.name == name {
				taken[name] = m.value
				continue next
			}
		}
		if b.Len() > 1 {
			b.WriteByte(',')
		}
		name, err := json.Marshal(m.name)
		if err != nil {
			return nil, nil, err
		}
		b.Write(name)
		b.WriteByte(':')
		b.Write(m.value)
	}
	b.WriteByte('}')
	return b.Bytes(), taken, nil
}

func isNull(raw json.RawMessage) bool { return raw == nil || string(raw) == "null" }

// elements splits a JSON array into its elements.
func elements(raw json.RawMessage) (out []json.RawMessage, err error) {
	if isNull(raw) {
		return nil, nil
	}
	if err := json.Unmarshal(raw, &out); err != nil {
		return nil, errors.New("not a list")
	}
	return out, nil
}

func envelopeFromJSON(data []byte, out *edgev1.Envelope) error {
	rest, taken, err := without(data, "body")
	if err != nil {
		return err
	}
	if err := plain(rest, out); err != nil {
		return err
	}
	if body := taken["body"]; body != nil {
		out.Body = body
	}
	return nil
}

func batchFromJSON(data []byte, out *edgev1.BatchRequest) error {
	rest, taken, err := without(data, "items")
	if err != nil {
		return err
	}
	if err := plain(rest, out); err != nil {
		return err
	}
	items, err := elements(taken["items"])
	if err != nil {
		return fmt.Errorf("items: %w", err)
	}
	for i, raw := range items {
		item := &edgev1.Envelope{}
		if err := envelopeFromJSON(raw, item); err != nil {
			return fmt.Errorf("items[%d]: %w", i, err)
		}
		out.Items = append(out.Items, item)
	}
	return nil
}

func clientFromJSON(data []byte, out *edgev1.ClientFrame) error {
	members, err := object(data)
	if err != nil {
		return err
	}
	if len(members) != 1 {
		return errors.New("a frame must have exactly one of request, batch, cancel")
	}
	switch m := members[0]; m.name {
	case "request":
		kind := &edgev1.ClientFrame_Request{Request: &edgev1.Envelope{}}
		out.Kind, err = kind, envelopeFromJSON(m.value, kind.Request)
	case "batch":
		kind := &edgev1.ClientFrame_Batch{Batch: &edgev1.BatchRequest{}}
		out.Kind, err = kind, batchFromJSON(m.value, kind.Batch)
	case "cancel":
		kind := &edgev1.ClientFrame_Cancel{Cancel: &edgev1.Cancel{}}
		out.Kind, err = kind, plain(m.value, kind.Cancel)
	default:
		return fmt.Errorf("unknown field %q; a frame must have exactly one of request, batch, cancel", m.name)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", members[0].name, err)
	}
	return nil
}

// idInJSON extracts the request ID, if possible, from a frame that failed to decode.
func idInJSON(data []byte) string {
	var found map[string]struct {
		ID any `json:"request_id"`
	}
	if !utf8.Valid(data) || json.Unmarshal(data, &found) != nil || len(found) != 1 {
		return ""
	}
	for _, in := range found {
		id, _ := in.ID.(string)
		return id
	}
	return ""
}

func answerFromJSON(data []byte, out *edgev1.Response) error {
	rest, taken, err := without(data, "body")
	if err != nil {
		return err
	}
	if err := lenient(rest, out); err != nil {
		return err
	}
	if body := taken["body"]; body != nil {
		if out.GetOutcome() != nil {
			return errors.New("a response with an error or a pending outcome must not have a body")
		}
		out.Outcome = &edgev1.Response_Body{Body: body}
	}
	return nil
}

func serverFromJSON(data []byte, out *edgev1.ServerFrame) error {
	rest, taken, err := without(data, "response", "batch", "part")
	if err != nil {
		return err
	}
	if err := lenient(rest, out); err != nil {
		return err
	}
	switch {
	case taken["response"] != nil:
		a := &edgev1.Response{}
		out.Kind = &edgev1.ServerFrame_Response{Response: a}
		return answerFromJSON(taken["response"], a)
	case taken["batch"] != nil:
		b := &edgev1.BatchResponse{}
		out.Kind = &edgev1.ServerFrame_Batch{Batch: b}
		return responseFromJSON(taken["batch"], b)
	case taken["part"] != nil:
		p := &edgev1.Part{}
		out.Kind = &edgev1.ServerFrame_Part{Part: p}
		return partFromJSON(taken["part"], p)
	}
	return nil
}

func partFromJSON(data []byte, out *edgev1.Part) error {
	rest, taken, err := without(data, "body")
	if err != nil {
		return err
	}
	err = lenient(rest, out)
	out.Body = taken["body"]
	return err
}

func responseFromJSON(data []byte, out *edgev1.BatchResponse) error {
	rest, taken, err := without(data, "results")
	if err != nil {
		return err
	}
	if err := lenient(rest, out); err != nil {
		return err
	}
	results, err := elements(taken["results"])
	if err != nil {
		return fmt.Errorf("results: %w", err)
	}
	for i, raw := range results {
		a := &edgev1.Response{}
		if err := answerFromJSON(raw, a); err != nil {
			return fmt.Errorf("results[%d]: %w", i, err)
		}
		out.Results = append(out.Results, a)
	}
	return nil
}

// Envelope decodes a single envelope.
func (c Codec) Envelope(data []byte) (*edgev1.Envelope, error) {
	out := &edgev1.Envelope{}
	if c == JSON {
		return out, envelopeFromJSON(data, out)
	}
	return out, fromProto(data, out)
}

// Response decodes a batch response.
func (c Codec) Response(data []byte) (*edgev1.BatchResponse, error) {
	out := &edgev1.BatchResponse{}
	if c == JSON {
		return out, responseFromJSON(data, out)
	}
	return out, proto.Unmarshal(data, out)
}

var protoPrefix = regexp.MustCompile(`^proto:[\s\x{a0}]*(syntax error )?(\(line \d+:\d+\): )?`)

// plain decodes JSON that contains no inline body into m, and rejects unknown fields. It strips line and
// column numbers from errors, because the caller may have removed the bodies from the frame and re-encoded the
// rest, so the numbers would not match the client's input.
func plain(data []byte, m proto.Message) error {
	if err := protojson.Unmarshal(data, m); err != nil {
		return errors.New(strings.ReplaceAll(protoPrefix.ReplaceAllString(err.Error(), ""), "\u00a0", " "))
	}
	return nil
}

func lenient(data []byte, m proto.Message) error {
	return protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(data, m)
}

// toJSON encodes a message whose bodies are already JSON.
func toJSON(m proto.Message) ([]byte, error) {
	var b bytes.Buffer
	if err := writeJSON(&b, m); err != nil {
		return nil, err
	}
	return b.Bytes(), nil
}

func writeJSON(b *bytes.Buffer, m proto.Message) error {
	switch m := m.(type) {
	case *edgev1.Envelope:
		rest := &edgev1.Envelope{
			Method: m.GetMethod(), RequestId: m.GetRequestId(), IdempotencyKey: m.GetIdempotencyKey(), Headers: m.GetHeaders(), Timeout: m.GetTimeout(),
			Accepted: m.GetAccepted(),
		}
		return with(b, rest, "body", m.GetBody())
	case *edgev1.Response:
		rest := &edgev1.Response{RequestId: m.GetRequestId(), Headers: m.GetHeaders()}
		switch kind := m.GetOutcome().(type) {
		case *edgev1.Response_Error, *edgev1.Response_Pending:
			rest.Outcome = kind
		}
		return with(b, rest, "body", m.GetBody())
	case *edgev1.BatchRequest:
		rest := &edgev1.BatchRequest{RequestId: m.GetRequestId(), Mode: m.GetMode(), MaxParallel: m.GetMaxParallel(), Timeout: m.GetTimeout()}
		items, err := list(m.GetItems())
		if err != nil {
			return err
		}
		return with(b, rest, "items", items)
	case *edgev1.BatchResponse:
		results, err := list(m.GetResults())
		if err != nil {
			return err
		}
		return with(b, &edgev1.BatchResponse{RequestId: m.GetRequestId()}, "results", results)
	case *edgev1.ClientFrame:
		switch kind := m.GetKind().(type) {
		case *edgev1.ClientFrame_Request:
			return wrap(b, "request", kind.Request)
		case *edgev1.ClientFrame_Batch:
			return wrap(b, "batch", kind.Batch)
		}
	case *edgev1.ServerFrame:
		switch kind := m.GetKind().(type) {
		case *edgev1.ServerFrame_Response:
			return wrap(b, "response", kind.Response)
		case *edgev1.ServerFrame_Batch:
			return wrap(b, "batch", kind.Batch)
		case *edgev1.ServerFrame_Part:
			return wrap(b, "part", kind.Part)
		}
	case *edgev1.Part:
		return with(b, &edgev1.Part{RequestId: m.GetRequestId()}, "body", m.GetBody())
	}
	return with(b, m, "", nil)
}

func list[M proto.Message](items []M) ([]byte, error) {
	var b bytes.Buffer
	b.WriteByte('[')
	for i, m := range items {
		if i > 0 {
			b.WriteByte(',')
		}
		if err := writeJSON(&b, m); err != nil {
			return nil, err
		}
	}
	b.WriteByte(']')
	return b.Bytes(), nil
}

func wrap(b *bytes.Buffer, name string, m proto.Message) error {
	fmt.Fprintf(b, "{%q:", name)
	err := writeJSON(b, m)
	b.WriteByte('}')
	return err
}

// with writes m as a JSON object. If raw is not empty, it adds one more member with the given name
// and raw as its value.
func with(b *bytes.Buffer, m proto.Message, name string, raw []byte) error {
	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
	if err != nil {
		return err
	}
	if err := json.Compact(b, text); err != nil { // protojson randomizes its whitespace
		return err
	}
	if len(raw) == 0 {
		return nil
	}
	b.Truncate(b.Len() - 1) // drop the closing brace
	if !bytes.HasSuffix(b.Bytes(), []byte("{")) {
		b.WriteByte(',')
	}
	fmt.Fprintf(b, "%q:", name)
	if err := json.Compact(b, raw); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	b.WriteByte('}')
	return nil
}
