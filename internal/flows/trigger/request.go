package trigger

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

var (
	errNoData        = errors.New("the CloudEvent has no data")
	errTruncated     = errors.New("the schema registry header of the record is truncated")
	errProtobufEvent = errors.New("the record is not a valid CloudEvent in the protobuf format")
)

// contentTypeOf returns the lowercase media type in a record's content-type header, without its
// parameters, or "" if there is no such header.
func contentTypeOf(headers []logrecord.Header) (contentType string) {
	const maxBytes = 255 // the limit of RFC 6838
	for _, h := range headers {
		if strings.EqualFold(h.Key, "content-type") {
			contentType = mediaType(strings.ToValidUTF8(string(h.Value[:min(len(h.Value), maxBytes)]), "\uFFFD"))
		}
	}
	return contentType
}

func mediaType(contentType string) string {
	name, _, _ := strings.Cut(contentType, ";")
	return strings.ToLower(strings.TrimSpace(name))
}

// extractRequest returns the request in a record's value, and whether it is JSON rather than protobuf. The
// content type decides that if it can; otherwise jsonByDefault does. extractRequest unwraps a structured CloudEvent.
// A CloudEvent in binary mode needs no unwrapping, because its value is the data.
func extractRequest(value []byte, contentType string, jsonByDefault bool) (request []byte, asJSON bool, err error) {
	switch {
	case value == nil:
		err = errors.New("the record has no value")
	case contentType == "application/cloudevents+json":
		value, contentType, err = unwrapJSON(value)
	case contentType == "application/cloudevents+protobuf":
		value, contentType, err = unwrapProtobuf(value)
	case strings.HasPrefix(contentType, "application/cloudevents"):
		err = fmt.Errorf("the content type %s is not supported; send one CloudEvent per record, "+
			"in binary mode or structured as JSON or protobuf", contentType)
	}
	if err != nil {
		return nil, false, err
	}
	switch asJSON = jsonByDefault; {
	case strings.HasSuffix(contentType, "json"):
		asJSON = true
	case strings.HasSuffix(contentType, "protobuf"):
		asJSON = false
	case !asJSON && contentType != "" && contentType != "application/octet-stream":
		// Data in another encoding could pass as a protobuf message with only unknown fields.
		return nil, false, fmt.Errorf("the content type %s is neither JSON nor protobuf", contentType)
	}
	if value, err = stripSchemaID(value, asJSON); err == nil && asJSON && len(bytes.TrimSpace(value)) == 0 {
		err = errors.New("the request is empty; write {} for a request without fields")
	}
	return value, asJSON, err
}

// unwrapJSON returns the data of a CloudEvent in the JSON format, and its media type.
func unwrapJSON(value []byte) (data []byte, contentType string, err error) {
	var event struct {
		Data        json.RawMessage `json:"data"`
		Base64      *string         `json:"data_base64"`
		ContentType string          `json:"datacontenttype"`
		// Encoding is "base64" for binary data in version 0.3.
		Encoding string `json:"datacontentencoding"`
	}
	if err := json.Unmarshal(value, &event); err != nil {
		return nil, "", fmt.Errorf("the record is not a valid CloudEvent in the JSON format: %w", err)
	}
	contentType = mediaType(event.ContentType)
	hasData := event.Data != nil && string(event.Data) != "null"
	var text string
	switch {
	case hasData && event.Base64 != nil:
		return nil, "", errors.New("the CloudEvent has both data and data_base64")
	case event.Base64 != nil:
		text = *event.Base64
	case !hasData:
		return nil, "", errNoData
	case event.Encoding == "" && (contentType == "" || strings.HasSuffix(contentType, "json")):
		return event.Data, "application/json", nil
	case json.Unmarshal(event.Data, &text) != nil:
		return nil, "", fmt.Errorf("the data of a CloudEvent with the content type %s must be a string", contentType)
	case event.Encoding == "":
		return []byte(text), contentType, nil
	}
	if data, err = base64.StdEncoding.DecodeString(text); err != nil {
		return nil, "", fmt.Errorf("the data of the CloudEvent is not valid base64: %w", err)
	}
	return data, contentType, nil
}

// unwrapProtobuf returns the data of an io.cloudevents.v1.CloudEvent message, and its media type.
func unwrapProtobuf(value []byte) (data []byte, contentType string, err error) {
	const (
		attributes, binaryData, textData, protoData = 5, 6, 7, 8 // fields of CloudEvent
		entryKey, entryValue                        = 1, 2       // fields of a map entry
		attributeString                             = 3          // field of CloudEventAttributeValue
		anyValue                                    = 2          // field of google.protobuf.Any
	)
	// fields returns the values of the length-delimited fields of a message, by number.
	fields := func(message []byte) map[protowire.Number][][]byte {
		out := map[protowire.Number][][]byte{}
		for len(message) > 0 {
			number, typ, n := protowire.ConsumeField(message)
			if n < 0 {
				err = errProtobufEvent
				break
			}
			if typ == protowire.BytesType {
				_, _, tag := protowire.ConsumeTag(message)
				v, _ := protowire.ConsumeBytes(message[tag:])
				out[number] = append(out[number], v)
			}
			message = message[n:]
		}
		return out
	}
	last := func(values [][]byte) []byte {
		if len(values) == 0 {
			return nil
		}
		return values[len(values)-1]
	}
	event := fields(value)
	for _, raw := range event[attributes] {
		if entry := fields(raw); string(last(entry[entryKey])) == "datacontenttype" {
			contentType = mediaType(string(last(fields(last(entry[entryValue]))[attributeString])))
		}
	}
	switch {
	case err != nil:
	case event[protoData] != nil:
		data, contentType = last(fields(last(event[protoData]))[anyValue]), "application/protobuf"
	case event[binaryData] != nil:
		data = last(event[binaryData])
	case event[textData] != nil:
		data, contentType = last(event[textData]), "application/json" // text cannot be protobuf
	default:
		err = errNoData
	}
	return data, contentType, err
}

// stripSchemaID removes a schema registry's header: a zero byte, the schema ID and, for protobuf, the index
// path of the message.
func stripSchemaID(value []byte, asJSON bool) ([]byte, error) {
	switch {
	case len(value) == 0 || value[0] != 0: // neither JSON nor protobuf can start with a zero byte
		return value, nil
	case len(value) < 5:
		return nil, errTruncated
	}
	value = value[5:]
	if asJSON {
		return value, nil
	}
	length, n := binary.Varint(value) // of the path
	for ; n > 0 && length > 0; length-- {
		value = value[n:]
		var index int64
		if index, n = binary.Varint(value); index < 0 {
			return nil, errTruncated
		}
	}
	if n <= 0 || length < 0 {
		return nil, errTruncated
	}
	return value[n:], nil
}
