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
		m := member{name: name.(string)}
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
		return rune(n) // the value fits in 16 bits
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

// EnvelopeFromJSON decodes a single envelope.
func EnvelopeFromJSON(data []byte) (*edgev1.Envelope, error) {
	rest, taken, err := without(data, "body")
	if err != nil {
		return nil, err
	}
	out := &edgev1.Envelope{}
	if err := plain(rest, out); err != nil {
		return nil, err
	}
	out.Body = taken["body"]
	return out, nil
}

// splitJSON is Decoder.Split for JSON.
func splitJSON(data []byte) (requests [][]byte, cancels []string, err error) {
	rest, taken, err := without(data, "requests")
	if err != nil {
		return nil, nil, err
	}
	f := &edgev1.ClientFrame{}
	if err := plain(rest, f); err != nil {
		return nil, nil, err
	}
	list, err := elements(taken["requests"])
	if err != nil {
		return nil, nil, fmt.Errorf("requests: %w", err)
	}
	for _, raw := range list {
		requests = append(requests, raw)
	}
	return requests, f.GetCancels(), nil
}

// requestFromJSON is Decoder.Request for JSON.
func requestFromJSON(data []byte) (Request, error) {
	e, err := EnvelopeFromJSON(data)
	if err != nil {
		var found struct {
			ID string `json:"request_id"`
		}
		_ = json.Unmarshal(data, &found) // without an ID, the error is still worth sending
		return Request{ID: found.ID}, err
	}
	r := Request{ID: e.GetRequestId(), Method: e.GetMethod(), Key: e.GetIdempotencyKey(), Body: e.GetBody(), Accepted: e.GetAccepted()}
	if d := e.GetTimeout(); d != nil {
		r.Timeout = d.AsDuration()
		if r.Timeout <= 0 {
			return r, errTimeout
		}
	}
	if len(e.GetHeaders()) > maxHeaders {
		return r, errHeaders
	}
	for name, value := range e.GetHeaders() {
		r.Header = append(r.Header, Field{strings.ToLower(name), value})
	}
	return r, nil
}

func responseFromJSON(data []byte, out *edgev1.Response) error {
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
	rest, taken, err := without(data, "parts", "responses")
	if err != nil {
		return err
	}
	if err := lenient(rest, out); err != nil {
		return err
	}
	out.Parts, err = listFromJSON(taken["parts"], partFromJSON)
	if err != nil {
		return err
	}
	out.Responses, err = listFromJSON(taken["responses"], responseFromJSON)
	return err
}

func listFromJSON[M any](data []byte, decode func([]byte, *M) error) (out []*M, err error) {
	list, err := elements(data)
	for _, raw := range list {
		m := new(M)
		if err := decode(raw, m); err != nil {
			return nil, err
		}
		out = append(out, m)
	}
	return out, err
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
			Method: m.GetMethod(), RequestId: m.GetRequestId(), IdempotencyKey: m.GetIdempotencyKey(),
			Headers: m.GetHeaders(), Timeout: m.GetTimeout(),
			Accepted: m.GetAccepted(),
		}
		return with(b, rest, body(m.GetBody()))
	case *edgev1.Response:
		rest := &edgev1.Response{RequestId: m.GetRequestId(), Headers: m.GetHeaders()}
		switch kind := m.GetOutcome().(type) {
		case *edgev1.Response_Error, *edgev1.Response_Pending:
			rest.Outcome = kind
		}
		return with(b, rest, body(m.GetBody()))
	case *edgev1.ClientFrame:
		return with(b, &edgev1.ClientFrame{Cancels: m.GetCancels()}, list("requests", m.GetRequests()))
	case *edgev1.ServerFrame:
		return with(b, &edgev1.ServerFrame{Accepted: m.GetAccepted()}, list("parts", m.GetParts()), list("responses", m.GetResponses()))
	case *edgev1.Part:
		return with(b, &edgev1.Part{RequestId: m.GetRequestId()}, body(m.GetBody()))
	}
	return with(b, m)
}

// extra writes a member that protojson cannot encode. It writes nothing if the value is empty.
type extra func(*bytes.Buffer) error

func body(raw []byte) extra {
	return func(b *bytes.Buffer) error {
		if len(raw) == 0 {
			return nil
		}
		startMember(b, "body")
		return json.Compact(b, raw)
	}
}

func list[M proto.Message](name string, items []M) extra {
	return func(b *bytes.Buffer) error {
		if len(items) == 0 {
			return nil
		}
		startMember(b, name)
		separator := byte('[')
		for _, m := range items {
			b.WriteByte(separator)
			if err := writeJSON(b, m); err != nil {
				return err
			}
			separator = ','
		}
		return b.WriteByte(']')
	}
}

func startMember(b *bytes.Buffer, name string) {
	if !bytes.HasSuffix(b.Bytes(), []byte("{")) {
		b.WriteByte(',')
	}
	fmt.Fprintf(b, "%q:", name)
}

// with writes m as a JSON object with further members.
func with(b *bytes.Buffer, m proto.Message, members ...extra) error {
	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
	if err != nil {
		return err
	}
	if err := json.Compact(b, text); err != nil { // protojson randomizes its whitespace
		return err
	}
	b.Truncate(b.Len() - 1) // drop the closing brace
	for _, write := range members {
		if err := write(b); err != nil {
			return err
		}
	}
	return b.WriteByte('}')
}
