package dispatch

import (
	"log/slog"
	"reflect"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/nested"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// A Struct stores numbers as doubles, so numbers that would be rounded are rejected.
func TestNumbersAreNeverRounded(t *testing.T) {
	for body, want := range map[string]string{
		`{"value":{"score":9007199254740993}}`: "" +
			`field "value.score": 9007199254740993 would be rounded to 9007199254740992`,
		`{"value":{"score":9007199254740992,"n":[0.1,1e300]}}`: "",
	} {
		m := &nested.Tree{}
		err := (&Method{}).DecodeJSON([]byte(body), m)
		if want != "" {
			if err == nil || !strings.HasPrefix(err.Error(), want) {
				t.Errorf("%s: %v", body, err)
			}
			continue
		}
		if kept := m.GetValue().GetStructValue().AsMap(); err != nil || kept["score"] != float64(1<<53) ||
			!reflect.DeepEqual(kept["n"], []any{0.1, 1e300}) {
			t.Errorf("%s: %v, %v", body, kept, err)
		}
	}
}

func TestInstanceWithoutJSONFormFailsOnlyItsRow(t *testing.T) {
	good, _ := anypb.New(&nested.Tree{Id: "oak"})
	bad, _ := anypb.New(&nested.Tree{Id: "elm", Tag: &anypb.Any{TypeUrl: "example.com/Unknown"}})
	results := []*edgev1.ReadResult{{Key: "elm", Instance: bad}, {Key: "absent"}, {Key: "oak", Instance: good}}
	for m, want := range map[proto.Message]string{
		&edgev1.ReadResponse{Results: results}:   "cannot be represented",
		&edgev1.ListResponse{Instances: results}: "cannot be represented",

		&edgev1.ListEvent{Rows: []*edgev1.ListRow{{Key: "elm", Instance: bad}, {Key: "oak", Instance: good}}}: `"instance":null`,
	} {
		var log strings.Builder
		before := proto.Clone(m)
		raw, err := EncodeAny(frame.JSON, Prepare(m), slog.New(slog.NewTextHandler(&log, nil)))
		if err != nil || !strings.Contains(string(raw), `"id":"oak"`) || strings.Count(string(raw), want) != 1 {
			t.Errorf("%T: got %s, %v", m, raw, err)
		}
		if !strings.Contains(log.String(), "Tree key=elm") || !proto.Equal(m, before) {
			t.Errorf("the log has %q, and the message is now %v", &log, m)
		}
	}
	for _, m := range []proto.Message{&nested.Tree{Id: "elm", Tag: &anypb.Any{TypeUrl: "x"}}, &edgev1.InstanceEvent{Instance: bad}} {
		var log strings.Builder
		_, err := EncodeAny(frame.JSON, m, slog.New(slog.NewTextHandler(&log, nil)))
		if err == nil || !strings.Contains(log.String(), "Tree key=elm") {
			t.Errorf("%T: got %v, and the log has %q", m, err, &log)
		}
	}
}
