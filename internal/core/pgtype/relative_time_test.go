package pgtype_test

import (
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
)

func TestRelativeTimeFollowsTheZoneOfItsColumn(t *testing.T) {
	file := &descriptorpb.FileDescriptorProto{}
	err := prototext.Unmarshal([]byte(`name: "session.proto" syntax: "proto3" dependency: "google/protobuf/timestamp.proto"
message_type { name: "Session" field {
	name: "began" number: 1 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp"
	options { [rkcy.v1.field] {
		column { name: "began" type: "timestamp without time zone" default: "now" time_zone: "America/Los_Angeles" }
	} }
} }`), file)
	if err != nil {
		t.Fatal(err)
	}
	fd, err := protodesc.NewFile(file, protoregistry.GlobalFiles)
	if err != nil {
		t.Fatal(err)
	}
	md := fd.Messages().Get(0)
	c, err := pgtype.ParseFilterAt(md, "began < now-1h", time.Date(2026, 1, 10, 20, 0, 0, 0, time.UTC)) // noon in that zone
	if err != nil {
		t.Fatal(err)
	}
	filter, err := pgtype.CompileFilter(md, c)
	if err != nil {
		t.Fatal(err)
	}
	for hour, want := range map[int]bool{10: true, 11: false, 12: false} {
		m := dynamicpb.NewMessage(md)
		began := timestamppb.New(time.Date(2026, 1, 10, hour, 0, 0, 0, time.UTC))
		m.Set(md.Fields().Get(0), protoreflect.ValueOfMessage(began.ProtoReflect()))
		if got := filter.Matches(m); got != want {
			t.Errorf("a session that began at %d:00 local time matches: %v, want %v", hour, got, want)
		}
	}
}
