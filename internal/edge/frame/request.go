package frame

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const (
	// MaxItems limits the requests and cancellations in a frame.
	MaxItems = 1024
	// MaxID is the maximum length of a request ID, in bytes.
	MaxID = 128
	// MaxTimeout is the longest timeout that a client may request.
	MaxTimeout = 24 * time.Hour

	maxHeaders = 16
)

var (
	errItems   = fmt.Errorf("a frame must have 1 to %d requests and cancels", MaxItems)
	errHeaders = fmt.Errorf("an envelope can have at most %d headers", maxHeaders)
	errTimeout = errors.New("timeout is not valid; it must be greater than 0")
	errText    = errors.New("a string is not valid UTF-8")
)

// Field is a header. Its name is in lower case.
type Field struct{ Name, Value string }

func mapOf(header []Field) map[string]string {
	out := make(map[string]string, len(header))
	for _, f := range header {
		out[f.Name] = f.Value
	}
	return out
}

// IsRequestHeader reports whether an envelope can set the named header. It can also set credentials.
func IsRequestHeader(name string) bool {
	switch name {
	case "traceparent", "tracestate", "x-request-id", "if-match", "if-none-match", "prefer":
		return true
	}
	return false
}

// IsCredential reports whether the named header identifies the caller.
func IsCredential(name string) bool { return name == "authorization" || name == "x-api-key" }

// Printable reports whether value is printable ASCII, which both gRPC and HTTP accept in a header.
func Printable(value string) bool {
	for i := range len(value) {
		if value[i] < ' ' || value[i] > '~' {
			return false
		}
	}
	return true
}

// Request is an edgev1.Envelope.
type Request struct {
	ID       string
	Method   string
	Key      string
	Header   []Field       // read only: requests with equal headers may share it
	Timeout  time.Duration // 0 if the request has none
	Body     []byte        // may be part of the frame
	Accepted bool
}

func (r *Request) message() *edgev1.Envelope {
	e := &edgev1.Envelope{Method: r.Method, RequestId: r.ID, IdempotencyKey: r.Key, Body: r.Body, Accepted: r.Accepted}
	if r.Timeout > 0 {
		e.Timeout = durationpb.New(r.Timeout)
	}
	e.Headers = mapOf(r.Header)
	return e
}

// AppendRequest appends a request to a ClientFrame in protobuf. Its timeout must be positive. It ignores Accepted.
func AppendRequest(b []byte, r *Request) []byte {
	b, c := codec.Reserve(b, 8+headerFields(r.Header), len(r.Method)+len(r.ID)+len(r.Key)+headerBytes(r.Header)+len(r.Body))
	envelope := c.Begin(frameRequests).Widen()
	c = envelope.Text(envelopeMethod, r.Method).Text(envelopeID, r.ID).Text(envelopeKey, r.Key)
	timeout := putHeader(c, envelopeHeaders, r.Header).Begin(envelopeTimeout)
	c = timeout.Number(durationSeconds, uint64(r.Timeout/time.Second)).Number(durationNanos, uint64(r.Timeout%time.Second))
	c = c.EndShort(timeout)
	if len(r.Body) > 0 {
		c = c.Length(envelopeBody, len(r.Body)).Raw(wire.View(r.Body))
	}
	return c.EndWide(envelope).UpTo(b)
}

// AppendCancel appends a cancellation to a ClientFrame in protobuf.
func AppendCancel(b []byte, id string) []byte {
	w := codec.Writer{Bytes: b}
	w.Text(frameCancels, id)
	return w.Bytes
}

// Decoder decodes the frames of one client. It reuses the method name and the headers of the previous request if they
// repeat. No string that it returns is part of a frame, so keeping one does not keep the frame in memory.
type Decoder struct {
	Codec Codec

	method  string
	header  []Field
	scratch [maxHeaders]Field
}

// Split appends the envelopes of a ClientFrame to requests without decoding them, and returns its cancellations. Decoded
// envelopes can take 70 times the frame's memory, so a frame must be counted and paced first, although JSON is then read twice.
func (d *Decoder) Split(requests [][]byte, data []byte) (_ [][]byte, cancels []string, err error) {
	if d.Codec == JSON {
		requests, cancels, err = splitJSON(requests, data)
	} else {
		requests, cancels, err = splitProto(requests, data)
	}
	if n := len(requests) + len(cancels); err == nil && (n == 0 || n > MaxItems) {
		err = errItems
	}
	if err != nil {
		return nil, nil, err
	}
	return requests, cancels, nil
}

func splitProto(requests [][]byte, data []byte) (_ [][]byte, cancels []string, err error) {
	f := codec.Reader{Rest: data}
	for len(requests)+len(cancels) <= MaxItems && f.Next() {
		if f.Data == nil { // to protobuf, a field of another wire type is an unknown one
			continue
		}
		switch f.Field {
		case frameRequests:
			requests = append(requests, f.Data)
		case frameCancels:
			if !utf8.Valid(f.Data) {
				return nil, nil, errText
			}
			cancels = append(cancels, string(f.Data))
		}
	}
	return requests, cancels, f.Err
}

// Request decodes an envelope that Split has returned. On an error, the result has the request's ID, if that is known.
func (d *Decoder) Request(data []byte) (r Request, err error) {
	if d.Codec == JSON {
		return d.requestFromJSON(data)
	}
	header := d.scratch[:0]
	for i := 0; err == nil && i < len(data); {
		tag, start, end := codec.FieldAt(wire.View(data), i)
		switch value := data[start:end:end]; tag {
		case 0:
			err = codec.ErrMalformed
		case envelopeMethod<<3 | codec.Delimited:
			r.Method, err = text(value, d.method)
		case envelopeID<<3 | codec.Delimited:
			r.ID, err = text(value, "")
		case envelopeKey<<3 | codec.Delimited:
			r.Key, err = text(value, "")
		case envelopeHeaders<<3 | codec.Delimited:
			header, err = d.addHeader(header, value)
		case envelopeTimeout<<3 | codec.Delimited:
			r.Timeout, err = timeoutOf(value)
		case envelopeBody<<3 | codec.Delimited:
			r.Body = value
		case envelopeAccepted<<3 | codec.Varint:
			r.Accepted = codec.NumberAt(wire.View(value), 0) != 0
		}
		i = end
	}
	if !slices.Equal(header, d.header) {
		d.header = make([]Field, len(header))
		copy(d.header, header)
	}
	clear(header) // or the connection would keep the values
	d.method, r.Header = r.Method, d.header
	return r, err
}

func (d *Decoder) addHeader(header []Field, data []byte) ([]Field, error) {
	if len(header) == maxHeaders {
		return header, errHeaders
	}
	var last Field
	if len(header) < len(d.header) {
		last = d.header[len(header)]
	}
	rawName, rawValue, err := entry(data)
	name, badName := text(rawName, last.Name)
	value, badValue := text(rawValue, last.Value)
	return append(header, Field{strings.ToLower(name), value}), errors.Join(err, badName, badValue)
}

// text converts data to a string, without an allocation if it equals the likely one.
func text(data []byte, likely string) (string, error) {
	switch {
	case string(data) == likely:
		return likely, nil
	case !codec.IsUTF8(wire.View(data)):
		return "", errText
	}
	return string(data), nil
}

func timeoutOf(data []byte) (time.Duration, error) {
	var d durationpb.Duration
	f := codec.Reader{Rest: data}
	for f.Next() {
		switch f.Field {
		case durationSeconds:
			d.Seconds = int64(f.Number) // this is how protobuf encodes signed numbers
		case durationNanos:
			d.Nanos = int32(f.Number) // this is how protobuf encodes signed numbers
		}
	}
	if timeout := d.AsDuration(); f.Err == nil && timeout > 0 {
		return timeout, nil
	}
	return 0, errTimeout
}
