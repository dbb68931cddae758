package pgtype

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/codec/testdata/samplev1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// requireUnchangedIfUsual fails if d considers its field of m usual, although fit has something to do.
func requireUnchangedIfUsual(t *testing.T, d *described, m proto.Message) (isUsual bool) {
	if !d.isUsual(m) {
		return false
	}
	fitted := proto.Clone(m)
	if _, err := d.fit(fitted, time.Time{}); err != nil || !proto.Equal(fitted, m) {
		t.Errorf("%v: %v has become %v, %v", d.columns, m, fitted, err)
	}
	return true
}

func FuzzFitLeavesUsualText(f *testing.F) {
	for _, text := range []string{
		"", "a", "ab", "abcd", "a ", "é", "a\x00", "0", "07", "-1", "9999", "32768", "2147483648", "1/2", "1/", "/1", "1/02",
		"1/2/3", "40000/1", "1/a", "{1}",
	} {
		f.Add(text)
	}
	field := (*rkcyv1.IndexEntry)(nil).ProtoReflect().Descriptor().Fields().ByName("key")
	f.Fuzz(func(t *testing.T, text string) {
		for _, types := range [][]string{
			{Text}, {"character"}, {"character(3)"}, {"character varying"}, {"character varying(3)"}, {"text[]"}, {"uuid"},
			{Smallint}, {Integer}, {Bigint}, {"integer[]"}, {"numeric(4,2)"}, {Smallint, Integer}, {Integer, Text}, {Text, Text},
		} {
			d := &described{fd: field, field: codec.AccessorOf(field), key: len(types) > 1}
			for _, typ := range types {
				form, err := FormOf(typ, nil)
				if err != nil {
					t.Fatal(err)
				}
				d.columns, d.forms = append(d.columns, &rkcyv1.Column{Type: typ}), append(d.forms, form)
			}
			d.usual = usualTextOf(d.columns)
			requireUnchangedIfUsual(t, d, &rkcyv1.IndexEntry{Key: text})
		}
	})
}

func TestFitLeavesUsualTime(t *testing.T) {
	d, err := describe((*samplev1.Sample)(nil).ProtoReflect().Descriptor().Fields().ByName("time"))
	if err != nil {
		t.Fatal(err)
	}
	withUnknown := &timestamppb.Timestamp{Seconds: 1}
	withUnknown.ProtoReflect().SetUnknown([]byte{3 << 3, 1})
	for i, stamp := range []*timestamppb.Timestamp{
		{Seconds: -1, Nanos: 1000}, nil, {Nanos: 1001}, {Nanos: -1000}, {Seconds: 1 << 40}, withUnknown,
	} {
		if isUsual := requireUnchangedIfUsual(t, d, &samplev1.Sample{Time: stamp}); isUsual != (i == 0) {
			t.Errorf("%v: usual is %t", stamp, isUsual)
		}
	}
}
