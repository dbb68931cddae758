package logrecord

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func sameRecords(a, b []Record) bool {
	return slices.EqualFunc(a, b, func(a, b Record) bool {
		return a.Topic == b.Topic && a.Partition == b.Partition && a.Next() == b.Next() && bytes.Equal(a.Key, b.Key) &&
			bytes.Equal(a.Value, b.Value) &&
			slices.EqualFunc(a.Headers, b.Headers, func(a, b Header) bool { return a.Key == b.Key && bytes.Equal(a.Value, b.Value) })
	})
}

func TestAggregatedRecordMatchesItsProto(t *testing.T) {
	in := []Record{
		{Key: []byte("a"), Value: []byte("1")},
		{Key: []byte("b"), Value: []byte{}, Headers: []Header{{"traceparent", []byte("00-1")}, {"tracestate", nil}}},
		{Key: nil, Value: bytes.Repeat([]byte("x"), 1000)},
	}
	var raw []byte
	want := &rkcyv1.AggregatedRecord{}
	for _, r := range in {
		raw = appendInner(raw, &r)
		one := &rkcyv1.InnerRecord{Key: r.Key, Value: r.Value}
		for _, h := range r.Headers {
			one.Headers = append(one.Headers, &rkcyv1.RecordHeader{Key: h.Key, Value: h.Value})
		}
		want.Records = append(want.Records, one)
	}
	decoded := &rkcyv1.AggregatedRecord{}
	if err := proto.Unmarshal(raw, decoded); err != nil {
		t.Fatal(err)
	}
	for _, r := range append(slices.Clone(decoded.GetRecords()), want.GetRecords()...) {
		r.Key, r.Value = append([]byte{}, r.GetKey()...), append([]byte{}, r.GetValue()...)
		for _, h := range r.GetHeaders() {
			h.Value = append([]byte{}, h.GetValue()...)
		}
	}
	if !proto.Equal(decoded, want) {
		t.Errorf("an aggregated record of\n%v\nis read as\n%v", want, decoded)
	}
	standard, err := proto.Marshal(want)
	if err != nil {
		t.Fatal(err)
	}
	for i := range in {
		in[i].Topic, in[i].Partition, in[i].Offset, in[i].more = "t", 3, 9, i < len(in)-1
	}
	for _, raw := range [][]byte{raw, standard} {
		out, ok := split(nil, Record{Topic: "t", Partition: 3, Offset: 9, Key: []byte(aggregateKey), Value: raw})
		if !ok || !sameRecords(out, in) {
			t.Errorf("read %v, %v; want %v", out, ok, in)
		}
	}
	if in[0].Next() != 9 || in[2].Next() != 10 {
		t.Errorf("Next is %d inside an aggregated record and %d at its end", in[0].Next(), in[2].Next())
	}
}

func TestAggregateKeepsOrderAndBounds(t *testing.T) {
	r := func(topic string, partition int32, value string, aggregatable bool) Record {
		return Record{Topic: topic, Partition: partition, Key: []byte("k"), Value: []byte(value), Aggregatable: aggregatable}
	}
	long := strings.Repeat("x", MaxAggregateBytes/2)
	in := []Record{
		r("a", 0, "1", true), r("a", 1, "2", true), r("b", 0, "3", false), r("a", 0, "4", true),
		r("a", 0, "5", false), r("a", 0, "6", true),
		r("a", 0, "7", true), r("a", 0, long, true), r("a", 0, "8", true), {Topic: "a", Key: []byte("gone"), Aggregatable: true},
	}
	for range MaxAggregateRecords + 1 {
		in = append(in, r("c", 0, "many", true))
	}
	for range 5 {
		in = append(in, r("d", 0, long[:MaxAggregateBytes/2-1], true))
	}
	byPartition := func(records []Record) map[TopicPartition]string {
		out := map[TopicPartition]string{}
		for _, r := range records {
			out[TopicPartition{r.Topic, r.Partition}] += fmt.Sprintf("%s=%d %.9s,", r.Key, len(r.Value), r.Value)
		}
		return out
	}
	want := byPartition(in)
	out := Aggregate(slices.Clone(in))
	var read []Record
	sizes := map[string][]int{}
	for _, r := range out {
		if len(r.Value) > MaxAggregateBytes+MaxAggregateBytes/2 {
			t.Errorf("an aggregated record has %d bytes", len(r.Value))
		}
		if string(r.Key) != aggregateKey {
			read, sizes[r.Topic] = append(read, r), append(sizes[r.Topic], 1)
			continue
		}
		before := len(read)
		var ok bool
		if read, ok = split(read, r); !ok {
			t.Fatal("an aggregated record is malformed")
		}
		sizes[r.Topic] = append(sizes[r.Topic], len(read)-before)
	}
	if got := byPartition(read); fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("written %.500v\nwant %.500v", got, want)
	}
	if got := fmt.Sprint(sizes); got != fmt.Sprintf("map[a:[2 1 1 2 1 1 1] b:[1] c:[%d 1] d:[2 2 1]]", MaxAggregateRecords) {
		t.Errorf("inner records per log record: %s", got)
	}
}

// No value makes split panic, and its result survives another round trip.
func FuzzSplit(f *testing.F) {
	f.Add([]byte{})
	f.Add(appendInner(nil, &Record{
		Key: []byte("k"), Value: []byte("v"), Headers: []Header{{"h", []byte("x")}}, Sequence: 300, CreateTimeMs: 5,
	}))
	f.Add(appendInner(appendInner(nil, &Record{}), &Record{Key: []byte("k"), Value: bytes.Repeat([]byte("v"), 200)}))
	f.Fuzz(func(t *testing.T, raw []byte) {
		first := Record{Topic: "a"}
		out, ok := split([]Record{first}, Record{Topic: "t", Offset: 7, Value: raw})
		if !sameRecords(out[:1], []Record{first}) {
			t.Fatal("split modified the existing elements")
		}
		if !ok {
			if len(out) != 1 {
				t.Errorf("a malformed record has %d inner ones", len(out)-1)
			}
			return
		}
		var again []byte
		for _, r := range out[1:] {
			again = appendInner(again, &r)
		}
		got, ok := split(nil, Record{Topic: "t", Offset: 7, Value: again})
		if !ok || !sameRecords(got, out[1:]) {
			t.Errorf("%v, then %v, %v", out[1:], got, ok)
		}
	})
}

// Changes keep their order, sequence numbers and timestamps, and the protobuf library can decode them.
func TestAggregateChanges(t *testing.T) {
	var in []Record
	for i, key := range strings.Fields("a b c a a LARGE d e") {
		r := Record{Topic: "t", Key: []byte(key), Value: []byte("v"), Sequence: uint64(i + 1), CreateTimeMs: int64(101 + i)}
		if key == "LARGE" {
			r.Value = make([]byte, MaxAggregateBytes)
		}
		in = append(in, r)
	}
	var other []Record
	for i := range MaxAggregateRecords + 2 {
		other = append(other, Record{
			Topic: "t", Partition: 1, Key: fmt.Append(nil, i), Value: []byte("v"), Sequence: uint64(i + 1),
			CreateTimeMs: int64(101 + i),
		})
	}
	var sizes []int
	want := slices.Concat(in, other)
	for _, r := range AggregateChanges(in[:2], other, in[2:]) {
		r.Time = time.UnixMilli(r.CreateTimeMs)
		list, aggregate := r.Split(), &rkcyv1.AggregatedRecord{}
		for i, got := range list {
			if w := want[i]; got.Partition != w.Partition || !bytes.Equal(got.Key, w.Key) ||
				got.Sequence != w.Sequence || got.Time.UnixMilli() != w.CreateTimeMs || got.Time.After(r.Time) {
				t.Errorf("%q has number %d and time %d in place of %q", got.Key, got.Sequence, got.Time.UnixMilli(), w.Key)
			}
		}
		if len(list) > 1 {
			if err := proto.Unmarshal(r.Value, aggregate); err != nil ||
				aggregate.GetRecords()[1].GetSequence() != want[1].Sequence ||
				aggregate.GetRecords()[1].GetTimeMs() != want[1].CreateTimeMs {
				t.Errorf("protobuf reads %v, %v", aggregate, err)
			}
		}
		sizes, want = append(sizes, len(list)), want[len(list):]
	}
	if !slices.Equal(sizes, []int{5, 1, 2, MaxAggregateRecords, 2}) {
		t.Errorf("changes per record: %v", sizes)
	}
}

func TestPackAggregatesAllButSingleRecord(t *testing.T) {
	var records []Record
	for n := 1; n <= MaxAggregateRecords; n++ {
		records = append(records, Record{Key: []byte("k"), Value: []byte("v"), Sequence: uint64(n)})
		r := Pack(records)
		if inner := r.Split(); len(inner) != n || inner[n-1].Sequence != uint64(n) || (string(r.Key) == aggregateKey) != (n > 1) {
			t.Fatalf("after %d records: key %q, %d inner records", n, r.Key, len(inner))
		}
	}
}

func TestAggregateCountsHeaders(t *testing.T) {
	r := Record{Value: []byte("v"), Headers: []Header{{"tracestate", make([]byte, 16<<10)}}, Aggregatable: true}
	for _, out := range Aggregate(slices.Repeat([]Record{r}, MaxAggregateRecords)) {
		if limit := MaxAggregateBytes + 32*MaxAggregateRecords; out.Size() > limit {
			t.Fatalf("an aggregated record has %d bytes, want at most %d", out.Size(), limit)
		}
	}
}
