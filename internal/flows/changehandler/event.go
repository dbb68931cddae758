package changehandler

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Encoder writes events as CloudEvents in the binary mode of its Kafka binding:
// https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/bindings/kafka-protocol-binding.md
type Encoder struct {
	// Source is the CloudEvents source attribute.
	Source string
	// Protobuf selects the protobuf encoding for values instead of JSON.
	Protobuf bool
	// Registry, if set, registers the schemas of the events. Each value is then protobuf, prefixed
	// with the ID of its schema.
	Registry *Registry
}

// Encode returns one record for each event of a change.
func (e Encoder) Encode(ctx context.Context, c *rkcyv1.Change) (out []logrecord.Record, err error) {
	for i, event := range c.GetEvents() {
		kind, value := "application/protobuf", event.GetValue()
		if !e.Protobuf || e.Registry != nil {
			found, err := protoregistry.GlobalTypes.FindMessageByURL(event.GetType())
			if err != nil {
				return nil, fmt.Errorf("event type %s was published by another version of the program and is unknown to this one: %w",
					event.GetType(), err)
			}
			m := found.New().Interface()
			if err := proto.Unmarshal(value, m); err != nil {
				return nil, fmt.Errorf("%s: %w", event.GetType(), err)
			}
			if e.Registry != nil {
				if value, err = e.Registry.frame(ctx, event.GetTopic(), found.Descriptor(), value); err != nil {
					return nil, err
				}
			} else {
				kind = "application/json"
				if value, err = (protojson.MarshalOptions{UseProtoNames: true, EmitDefaultValues: true}).Marshal(m); err != nil {
					return nil, fmt.Errorf("encode %s as JSON: %w", event.GetType(), err)
				}
			}
		}
		r := logrecord.Record{Topic: event.GetTopic(), Key: []byte(c.GetKey()), Value: value}
		for _, h := range [][2]string{
			{"ce_specversion", "1.0"}, {"ce_id", fmt.Sprintf("%s-%d", txnstate.ChangeID(c), i)},
			{"ce_source", e.Source}, {"ce_type", event.GetType()},
			{"ce_subject", c.GetKey()}, {"ce_time", time.UnixMilli(c.GetEffectiveTimeMs()).UTC().Format(time.RFC3339Nano)},
			{"content-type", kind},
		} {
			r.Headers = append(r.Headers, logrecord.Header{Key: h[0], Value: []byte(h[1])})
		}
		out = append(out, r)
	}
	return out, nil
}

// Decode returns the message in a record that Encode produced without a schema registry.
func Decode(r logrecord.Record) (proto.Message, error) {
	headers := map[string]string{}
	for _, h := range r.Headers {
		headers[h.Key] = string(h.Value)
	}
	found, err := protoregistry.GlobalTypes.FindMessageByURL(headers["ce_type"])
	if err != nil {
		return nil, err
	}
	m := found.New().Interface()
	if headers["content-type"] == "application/json" {
		return m, protojson.Unmarshal(r.Value, m)
	}
	return m, proto.Unmarshal(r.Value, m)
}
