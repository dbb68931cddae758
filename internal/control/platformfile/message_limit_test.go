package platformfile_test

import (
	"math"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestMessageLimitIsValidated(t *testing.T) {
	const few, many = "[{name: a}]",
		"[{name: a, partitions: 4096}, {name: b, partitions: 4096}, {name: c, partitions: 4096}, {name: d, partitions: 4096}]"
	for _, c := range []struct{ kafka, concerns, want string }{
		{"max_message_bytes: 1000000", few, ""},
		{"max_message_bytes: 999999", few, "out of range"},
		{"max_message_bytes: 11MiB", few, "out of range"},
		{"max_message_bytes: 2MiB", many, ""},
		{"max_message_bytes: 1MiB", many, "use fewer partitions"},
		{"extra: {batch.size: 2000000}", few, "cannot be changed"},
	} {
		_, err := platformfile.Parse([]byte("name: p\nkafka: {"+c.kafka+"}\nconcerns: "+c.concerns), "p.yaml")
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.kafka, err, c.want)
		}
	}
}

func TestPartitionReportFitsItsBound(t *testing.T) {
	r := &rkcyv1.CutReport{Partitions: []*rkcyv1.PartitionReport{{
		Concern: strings.Repeat("x", 63), Generation: 9999, Partition: 4095, Count: 4096, Epoch: math.MaxUint32, Writer: math.MaxUint64,
		Start: math.MaxUint64, Changes: math.MaxUint64, Barrier: math.MaxInt64, Locked: true, Released: true,
	}}}
	if size, limit := proto.Size(r), 63+platformfile.PartitionReportBytes; size > limit {
		t.Errorf("the report has %d bytes, want at most %d", size, limit)
	}
}
