package trigger

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

func TestRequestIsExtractedOrRejected(t *testing.T) {
	field := func(number protowire.Number, value string) string {
		return string(protowire.AppendString(protowire.AppendTag(nil, number, protowire.BytesType), value))
	}
	const (
		jsonEvent, protobufEvent = "application/cloudevents+json", "application/cloudevents+protobuf"
		text, wire               = `{"a":1}`, "\x08\x01"
	)
	typed := func(contentType string) string {
		return field(1, "id") + field(5, field(1, "datacontenttype")+field(2, field(3, contentType)))
	}
	for _, test := range []struct{ format, contentType, value, want, wantErr string }{
		{"json", "", text, text, ""},
		{"json", "text/plain", text, text, ""},
		{"json", "application/protobuf", wire, wire, ""},
		{"json", "", " ", "", "the request is empty"},
		{"json", "", "\x00\x00\x00\x00\x07", "", "the request is empty"},
		{"protobuf", "", "", "", ""},
		{"protobuf", "application/json; charset=utf-8", text, text, ""},
		{"protobuf", "application/avro", wire, "", "neither JSON nor protobuf"},
		{"protobuf", "", "\x00\x00\x00\x00\x07\x01" + wire, "", "truncated"},

		{"json", jsonEvent, `{"data": {"a":1}}`, text, ""},
		{"protobuf", "Application/CloudEvents+JSON; charset=UTF-8", `{"data": {"a":1}}`, text, ""},
		{"json", jsonEvent, `{"data_base64": "eyJhIjoxfQ=="}`, text, ""},
		{"protobuf", jsonEvent, `{"data_base64": "CAE="}`, wire, ""},
		{"json", jsonEvent, `{"data_base64": "CAE=", "datacontenttype": "application/x-protobuf"}`, wire, ""},
		{"protobuf", jsonEvent, `{"data": "CAE=", "datacontentencoding": "base64"}`, wire, ""},
		{"json", jsonEvent, `{"data": "{\"a\":1}", "datacontenttype": "text/plain"}`, text, ""},
		{"json", jsonEvent, `{"id": "1"}`, "", "has no data"},
		{"json", jsonEvent, `{"data": null}`, "", "has no data"},
		{"json", jsonEvent, `{"data": {}, "data_base64": "e30="}`, "", "both"},
		{"json", jsonEvent, `{"data_base64": "?"}`, "", "not valid base64"},
		{"json", jsonEvent, `{"data": {}, "datacontenttype": "text/xml"}`, "", "must be a string"},
		{"json", jsonEvent, `[]`, "", "not a valid CloudEvent"},

		{"json", protobufEvent, field(8, field(1, "example.com/A")+field(2, wire)), wire, ""},
		{"protobuf", protobufEvent, field(6, wire), wire, ""},
		{"protobuf", protobufEvent, typed("application/json") + field(6, text), text, ""},
		{"protobuf", protobufEvent, field(7, text), text, ""},
		{"protobuf", protobufEvent, typed("application/avro") + field(6, wire), "", "neither JSON nor protobuf"},
		{"protobuf", protobufEvent, typed("application/json"), "", "has no data"},
		{"protobuf", protobufEvent, field(8, "\x12\x05"), "", "not a valid CloudEvent"},

		{"json", "application/cloudevents-batch+json", `[{"data": {}}]`, "", "not supported"},
		{"protobuf", "application/cloudevents+avro", wire, "", "not supported"},
	} {
		contentType := contentTypeOf([]logrecord.Header{{Key: "Content-Type", Value: []byte(test.contentType)}})
		got, asJSON, err := extractRequest([]byte(test.value), contentType, test.format == "json")
		if test.wantErr != "" && (err == nil || !strings.Contains(err.Error(), test.wantErr)) ||
			test.wantErr == "" && (err != nil || string(got) != test.want || asJSON != (test.want == text)) {
			t.Errorf("%+q: got %q, JSON %t, %v", test, got, asJSON, err)
		}
	}
}
