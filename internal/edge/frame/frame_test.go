package frame_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"
	"unsafe"
	"weak"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// decode returns the requests and cancellations of a frame.
func decode(d *frame.Decoder, data []byte) (requests []frame.Request, cancels []string, err error) {
	envelopes, cancels, err := d.Split(nil, data)
	for _, e := range envelopes {
		r, bad := d.Request(e)
		requests, err = append(requests, r), errors.Join(err, bad)
	}
	return requests, cancels, err
}

func TestClientFramesMatchGeneratedMessages(t *testing.T) {
	body := []byte(`{"n":9007199254740993}`) // more digits than a double has
	e := &edgev1.Envelope{
		Method: "a.B/C", RequestId: "\"\u2028", IdempotencyKey: "k", Headers: map[string]string{"traceparent": "00-1"},
		Timeout: durationpb.New(1500 * time.Millisecond), Body: body,
	}
	r := frame.Request{
		Method: "a.B/C", ID: e.GetRequestId(), Key: "k", Header: []frame.Field{{Name: "traceparent", Value: "00-1"}},
		Timeout: 1500 * time.Millisecond, Body: body,
	}
	f, back := &edgev1.ClientFrame{Requests: []*edgev1.Envelope{e}, Cancels: []string{"c"}}, &edgev1.ClientFrame{}
	if err := proto.Unmarshal(frame.AppendCancel(frame.AppendRequest(nil, &r), "c"), back); err != nil || !proto.Equal(f, back) {
		t.Errorf("encoded as %v (%v)", back, err)
	}
	f.Requests = append(f.Requests, &edgev1.Envelope{Method: "x", Accepted: true}) // inherits nothing from the first
	for _, codec := range []frame.Codec{frame.Proto, frame.JSON} {
		data, err := codec.Marshal(f)
		if err != nil {
			t.Fatal(err)
		}
		got, cancels, err := decode(&frame.Decoder{Codec: codec}, data)
		if want := []frame.Request{r, {Method: "x", Accepted: true}}; err != nil ||
			fmt.Sprint(got, cancels) != fmt.Sprint(want, f.GetCancels()) {
			t.Errorf("%v: decoded as %v, %q (%v)", codec, got, cancels, err)
		}
	}
}

func TestServerFramesMatchGeneratedMessages(t *testing.T) {
	header := []frame.Field{{Name: "ids", Value: "a"}, {Name: "x-bin", Value: "\xff"}, {Name: "ids", Value: "b"}}
	joined, st, pending := map[string]string{"ids": "a, b", "x-bin": "/w"}, status.New(codes.NotFound, "no"), &edgev1.Pending{TxnId: "t"}
	for _, c := range []struct {
		r    frame.Response
		want *edgev1.Response
	}{
		{frame.Response{Body: []byte(`{}`), Header: header},
			&edgev1.Response{Outcome: &edgev1.Response_Body{Body: []byte(`{}`)}, Headers: joined}},
		{frame.Response{Status: st}, &edgev1.Response{Outcome: &edgev1.Response_Error{Error: st.Proto()}}},
		{frame.Response{Pending: pending}, &edgev1.Response{Outcome: &edgev1.Response_Pending{Pending: pending}}},
		{frame.Response{}, &edgev1.Response{}},
	} {
		c.want.RequestId = "1"
		for _, codec := range []frame.Codec{frame.Proto, frame.JSON} {
			data, err := codec.AppendResponse(nil, "1", &c.r)
			back, bad := codec.Server(data)
			if err != nil || bad != nil || !proto.Equal(back, &edgev1.ServerFrame{Responses: []*edgev1.Response{c.want}}) {
				t.Errorf("%v: got %v (%v, %v), want %v", codec, back, err, bad, c.want)
			}
		}
		data, _ := proto.Marshal(&edgev1.ServerFrame{Responses: []*edgev1.Response{c.want}, Accepted: []*edgev1.Accepted{{}}})
		n := 0
		err := frame.Responses(data, func(id []byte, e frame.Encoded) {
			n++
			body, err := e.Outcome()
			md := metadata.MD{}
			for _, f := range c.r.Header {
				md.Append(f.Name, f.Value)
			}
			if string(id) != "1" || !bytes.Equal(body, c.r.Body) || !errors.Is(err, c.r.Status.Err()) ||
				e.Header("ids") != c.want.GetHeaders()["ids"] || !reflect.DeepEqual(e.Metadata("ids"), md) {
				t.Errorf("%v was decoded as %q, %q, %v, %v", c.want, id, body, err, e.Metadata("ids"))
			}
		})
		if err != nil || n != 1 {
			t.Errorf("%v has %d responses (%v)", c.want, n, err)
		}
	}
}

func TestJSONFrameKeepsAnyID(t *testing.T) {
	for _, id := range []string{`"7"`, `a\`, `\"é`, "\"\n", "</a>"} {
		data, err := frame.JSON.AppendResponse(nil, id, &frame.Response{})
		if err != nil {
			t.Fatal(err)
		}
		if got, err := frame.JSON.Server(data); err != nil || got.GetResponses()[0].GetRequestId() != id {
			t.Errorf("%q: got %s, and the error %v", id, data, err)
		}
	}
}

func TestResponsesShareFrame(t *testing.T) {
	for _, codec := range []frame.Codec{frame.Proto, frame.JSON} {
		data, _ := codec.AppendResponse(nil, "a\"é", &frame.Response{Body: []byte(`{"body":[1]}`)})
		data, _ = codec.AppendResponse(data, "b", &frame.Response{Header: []frame.Field{{Name: "body", Value: "\n"}}})
		want := &edgev1.ServerFrame{Responses: []*edgev1.Response{
			{RequestId: "a\"é", Outcome: &edgev1.Response_Body{Body: []byte(`{"body":[1]}`)}},
			{RequestId: "b", Headers: map[string]string{"body": "\n"}},
		}}
		if got, err := codec.Server(data); err != nil || !proto.Equal(got, want) {
			t.Errorf("%v: got %v (%v) from %q", codec, got, err, data)
		}
	}
}

func TestJSONEnvelopeInEverySpelling(t *testing.T) {
	for text, want := range map[string]string{
		` { "requestId" : "1" , "body" : { "a" : [ "}\",:" , {} ] } , "accepted" : true } `: `1 { "a" : [ "}\",:" , {} ] } true`,
		`{"r\u0065quest_id":"\u0031\\","timeout":null,"headers":{},"accepted":false}`:       `1\  false`,
		`{"x":1,"request_id":"1"}`:                       `1 unknown field "x"`,
		`{"":1,"request_id":"1"}`:                        `1 unknown field ""`,
		`{"request_id":"1","body":null,"body":{}}`:       `1 field "body" is given twice`,
		`{"request_id":"1","requestId":"2"}`:             `1 field "requestId" is given twice`,
		`{"method":1,"request_id":"1"}`:                  `1 method: not a string`,
		`{"headers":{"a":"b","A":"c"},"request_id":"1"}`: `1 headers: "a" is given twice`,
		`{"headers":[],"request_id":"1"}`:                `1 headers: not a JSON object`,
		`{"accepted":"true","request_id":"1"}`:           `1 accepted: neither true nor false`,
	} {
		requests, _, err := decode(&frame.Decoder{Codec: frame.JSON}, []byte(`{"requests":[`+text+`], "cancels":[ ]}`))
		r := requests[0]
		got := fmt.Sprintf("%s %s %v", r.ID, r.Body, r.Accepted)
		if err != nil {
			got = r.ID + " " + err.Error()
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

// A request that repeats the method and the token of the previous one allocates only its ID and its key.
func TestDecoderReusesRepeatedStrings(t *testing.T) {
	d := &frame.Decoder{}
	envelopes, _, err := d.Split(nil, frame.AppendRequest(nil, &frame.Request{
		ID: "abc", Method: "a.B/C", Key: "key", Timeout: time.Second, Header: []frame.Field{{Name: "authorization", Value: "Bearer t"}},
	}))
	if n := testing.AllocsPerRun(100, func() { _, err = d.Request(envelopes[0]) }); err != nil || n > 2 {
		t.Errorf("%v allocations (%v)", n, err)
	}
}

// A JSON frame cannot carry a protobuf body.
func TestJSONFrameRejectsProtobufBody(t *testing.T) {
	if data, err := frame.JSON.Marshal(&edgev1.Response{Outcome: &edgev1.Response_Body{Body: []byte{0x0a, 1}}}); err == nil {
		t.Errorf("%s", data)
	}
}

// Unpaired surrogates are reported at the right position, with no false positives.
func TestCheckEscapes(t *testing.T) {
	for text, want := range map[string]string{
		`"\ud83d\ude00"`: "", `"\\ud800"`: "", `"\\\\\u00e9\n"`: "", `"a"`: "", `"\`: "",
		`"\ud800"`: `\ud800 is an unpaired surrogate, not a valid character (at byte 2)`, `"\\\uDFFFx"`: "(at byte 4)",
		`"\ud800\u0041"`: "(at byte 2)", `"\ud83d\ude00\ud83d"`: "(at byte 14)", `"\ud800\ud83d\ude00"`: "(at byte 2)",
		`"\ud800\\ude00"`: "(at byte 2)",
	} {
		err := frame.CheckEscapes([]byte(text))
		if want == "" && err != nil || want != "" && (err == nil || !strings.HasSuffix(err.Error(), want)) {
			t.Errorf("%s: %v, want %s", text, err, want)
		}
	}
}

// FuzzClientFrame checks that the decoder returns only valid text, and agrees with the generated messages.
func FuzzClientFrame(f *testing.F) {
	for _, s := range []string{
		``, `{}`, `null`, `{"requests":null}`, `{"requests":[{"method":"m","request_id":"1","body":{"a":1}}]}`,
		`{"requests":[{"requestId":"1","request_id":"2"}]}`, `{"requests":[{"body":[]},{},null]}`, `{"cancels":["x"]}`,
		`{"requests":[{"timeout":"1s","headers":{"a":"b"}}]} x`, "{\"cancels\":[\"\xff\"]}",
		`{"requests":[{"body":` + strings.Repeat("[", 11000),
		"\x0a\x02\x0a\x00", "\x0a\x03\x12\x01\xff", "\x0a\xff", "\x0b\x0b", "\x100", "\x080",
		string(frame.AppendRequest(nil, &frame.Request{ID: "1", Timeout: 1, Header: []frame.Field{{Name: "A", Value: "b"}}})),
	} {
		f.Add([]byte(s), true)
		f.Add([]byte(s), false)
	}
	f.Fuzz(func(t *testing.T, data []byte, isJSON bool) {
		d := &frame.Decoder{}
		if isJSON {
			d.Codec = frame.JSON
		}
		requests, cancels, err := decode(d, data)
		text := fmt.Sprint(cancels, err)
		for _, r := range requests {
			text += fmt.Sprint(" ", r.ID, " ", r.Method, " ", r.Key, r.Header)
		}
		if !utf8.ValidString(text) {
			t.Errorf("%q", text)
		}
		if isJSON && err == nil && !json.Valid(data) {
			t.Errorf("accepted invalid JSON %q", data)
		}
		want := &edgev1.ClientFrame{}
		if isJSON || err != nil || proto.Unmarshal(data, want) != nil {
			return
		}
		if len(requests) != len(want.GetRequests()) || !slices.Equal(cancels, want.GetCancels()) {
			t.Fatalf("got %v and %q, want %v", requests, cancels, want)
		}
		for i, e := range want.GetRequests() {
			if r := requests[i]; r.ID != e.GetRequestId() || r.Method != e.GetMethod() ||
				r.Key != e.GetIdempotencyKey() || !bytes.Equal(r.Body, e.GetBody()) {
				t.Errorf("got %v, want %v", r, e)
			}
		}
	})
}

// JSON.stringify writes an unpaired surrogate for text that was cut within an emoji.
func TestUnpairedSurrogateFailsOnlyItsRequest(t *testing.T) {
	d := &frame.Decoder{Codec: frame.JSON}
	envelopes, _, err := d.Split(nil, []byte(`{"requests":[{"idempotency_key":"\ud83d","request_id":"1"},`+
		`{"body":{"id":"\ud83d"},"request_id":"2"}]}`))
	if err != nil || len(envelopes) != 2 {
		t.Fatalf("%d envelopes, error %v", len(envelopes), err)
	}
	if r, err := d.Request(envelopes[0]); r.ID != "1" || !strings.Contains(fmt.Sprint(err), "idempotency_key: \\ud83d is an unpaired") {
		t.Errorf("got %v, error %v", r, err)
	}
	if r, err := d.Request(envelopes[1]); r.ID != "2" || string(r.Body) != `{"id":"\ud83d"}` || err != nil { // its method refuses the body
		t.Errorf("got %v, error %v", r, err)
	}
}

func TestEnvelopeMayContainNUL(t *testing.T) {
	for _, codec := range []frame.Codec{frame.Proto, frame.JSON} {
		data, _ := codec.Marshal(&edgev1.ClientFrame{Requests: []*edgev1.Envelope{{RequestId: "a\x00", IdempotencyKey: "k\x00"}}})
		if got, _, err := decode(&frame.Decoder{Codec: codec}, data); err != nil || got[0].ID != "a\x00" || got[0].Key != "k\x00" {
			t.Errorf("%v: got %v, error %v", codec, got, err)
		}
	}
}

func TestDecoderKeepsOnlyTheLastHeaders(t *testing.T) {
	d := &frame.Decoder{}
	decodeHeaders := func(header ...frame.Field) []frame.Field {
		requests, _, err := decode(d, frame.AppendRequest(nil, &frame.Request{ID: "1", Timeout: time.Second, Header: header}))
		if err != nil {
			t.Fatal(err)
		}
		return requests[0].Header
	}
	first := frame.Field{Name: "a", Value: "b"}
	large := weak.Make(unsafe.StringData(decodeHeaders(first, frame.Field{Name: "c", Value: strings.Repeat("x", 1<<20)})[1].Value))
	decodeHeaders(first)
	runtime.GC()
	if large.Value() != nil {
		t.Error("the decoder keeps the header of an earlier request")
	}
	runtime.KeepAlive(d)
}
