package frame

import (
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/proto"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// WebSocket subprotocol names.
const (
	SubprotocolJSON  = "rkcy.edge.v1.json"
	SubprotocolProto = "rkcy.edge.v1.proto"
)

// Codec is a frame encoding. The zero value is Proto.
type Codec int

// The encodings.
const (
	Proto Codec = iota
	JSON
)

// Of returns the codec for a WebSocket subprotocol.
func Of(subprotocol string) (Codec, bool) {
	switch subprotocol {
	case SubprotocolJSON:
		return JSON, true
	case SubprotocolProto:
		return Proto, true
	default:
		return 0, false
	}
}

// String returns the name of the subprotocol.
func (c Codec) String() string {
	if c == JSON {
		return SubprotocolJSON
	}
	return SubprotocolProto
}

// Batch decodes a batch request.
func (c Codec) Batch(data []byte) (*edgev1.BatchRequest, error) {
	out := &edgev1.BatchRequest{}
	if c == JSON {
		return out, batchFromJSON(data, out)
	}
	return out, fromProto(data, out)
}

// Client decodes a frame sent by a client. On error, the returned frame carries only the request
// ID, if one could be extracted; use RequestID to get it.
func (c Codec) Client(data []byte) (*edgev1.ClientFrame, error) {
	out := &edgev1.ClientFrame{}
	read := fromProto
	if c == JSON {
		read = func(data []byte, _ proto.Message) error { return clientFromJSON(data, out) }
	}
	if err := read(data, out); err != nil {
		id := RequestID(out)
		if c == JSON && id == "" {
			id = idInJSON(data)
		}
		return &edgev1.ClientFrame{Kind: &edgev1.ClientFrame_Cancel{Cancel: &edgev1.Cancel{RequestId: id}}}, err
	}
	return out, nil
}

// RequestID returns the request ID of the request, batch or cancellation in f.
func RequestID(f *edgev1.ClientFrame) string {
	switch kind := f.GetKind().(type) {
	case *edgev1.ClientFrame_Request:
		return kind.Request.GetRequestId()
	case *edgev1.ClientFrame_Batch:
		return kind.Batch.GetRequestId()
	case *edgev1.ClientFrame_Cancel:
		return kind.Cancel.GetRequestId()
	default:
		return ""
	}
}

// Server decodes a frame sent by a server. It ignores unknown fields, so that clients keep working
// with newer servers.
func (c Codec) Server(data []byte) (*edgev1.ServerFrame, error) {
	out := &edgev1.ServerFrame{}
	if c == JSON {
		return out, serverFromJSON(data, out)
	}
	return out, proto.Unmarshal(data, out)
}

// Marshal encodes a ClientFrame, a ServerFrame, or one of the messages they contain. Bodies must
// already be in the codec's encoding.
func (c Codec) Marshal(m proto.Message) ([]byte, error) {
	if c == JSON {
		return toJSON(m)
	}
	return proto.Marshal(m)
}

// Part encodes a frame that carries one message of a stream. The body must already be in the
// codec's encoding. Part copies it without parsing, which suits bodies sent to many clients.
func (c Codec) Part(requestID string, body []byte) ([]byte, error) {
	if c != JSON {
		return proto.Marshal(&edgev1.ServerFrame{Kind: &edgev1.ServerFrame_Part{Part: &edgev1.Part{RequestId: requestID, Body: body}}})
	}
	id, err := json.Marshal(requestID)
	if err != nil {
		return nil, err
	}
	out := make([]byte, 0, len(id)+len(body)+40)
	out = append(append(append(out, `{"part":{"request_id":`...), id...), `,"body":`...)
	return append(append(out, body...), "}}"...), nil
}

func fromProto(data []byte, m proto.Message) error {
	if err := proto.Unmarshal(data, m); err != nil {
		return fmt.Errorf("not a valid %s", m.ProtoReflect().Descriptor().FullName())
	}
	return nil
}
