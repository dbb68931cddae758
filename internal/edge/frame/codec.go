package frame

import (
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
		return proto.Marshal(&edgev1.ServerFrame{Parts: []*edgev1.Part{{RequestId: requestID, Body: body}}})
	}
	out := make([]byte, 0, len(requestID)+len(body)+40)
	out = append(appendString(append(out, `{"parts":[{"request_id":`...), requestID), `,"body":`...)
	return append(append(out, body...), "}]}"...), nil
}
