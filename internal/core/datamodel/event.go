package datamodel

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// events validates and serializes the messages that command c has published.
func (s *Concern) events(c *Command, published []proto.Message, limit int) (events []*rkcyv1.Event, err error) {
	for _, m := range published {
		name := m.ProtoReflect().Descriptor().FullName()
		topic := EventTopic(m.ProtoReflect().Descriptor())
		switch {
		case c.readOnly:
			return nil, txn.Errorf(errcode.Internal, "%s is read-only and cannot publish %s", c.Name, name)
		case topic == "":
			return nil, txn.Errorf(errcode.Internal, "%s cannot be published: it has no option (rkcy.v1.event) with a topic", name)
		case s.Definition.Topics != nil && !slices.Contains(s.Definition.Topics, topic):
			return nil, txn.Errorf(errcode.Internal,
				"%s cannot be published: topic %s is not part of the platform; "+
					"import the event's file from the .proto file of a Concern", name, topic)
		}
		value, report, err := codec.AppendReport(nil, m)
		if err != nil {
			return nil, txn.Errorf(errcode.Internal, "%s cannot be serialized: %w", name, err)
		}
		if err := report.CheckJSON(m, value); err != nil { // publishing it would fail after the commit
			return nil, txn.Errorf(errcode.InvalidArgument, "event %s: %w", name, err)
		}
		events = append(events, &rkcyv1.Event{Type: string(name), Topic: topic, Value: value})
	}
	if n := txnstate.EventsSize(events); n > limit {
		return nil, txnstate.ErrTooLarge("list of published events", n, limit)
	}
	return events, nil
}

// EventTopic returns the topic to which messages of type m are published, or "" if m is not an
// event.
func EventTopic(m protoreflect.MessageDescriptor) string {
	option, _ := proto.GetExtension(m.Options(), rkcyv1.E_Event).(*rkcyv1.EventOptions)
	return option.GetTopic()
}
