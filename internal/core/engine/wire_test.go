package engine

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The recordings in testdata/wire are records that released versions have written to logs. Add
// recordings for new formats, but never change one that was released.
var recordNew = flag.Bool("record", false, "add missing recordings to testdata/wire")

const wireDir = "testdata/wire"

// wireMessages returns every message type that is written to a topic or a database, by the name of its
// recording. A message with a kind oneof appears once for each kind.
func wireMessages() map[string]proto.Message {
	out := map[string]proto.Message{
		"change": &rkcyv1.Change{}, "response": &rkcyv1.Response{}, "dead_letter": &rkcyv1.DeadLetter{},
		"version": &rkcyv1.PlatformVersion{}, "config": &rkcyv1.ConfigVersion{}, "commit": &rkcyv1.Commit{},
		"aggregated": &rkcyv1.AggregatedRecord{}, "unique": &rkcyv1.UniqueEntry{}, "update": &rkcyv1.UpdatePayload{},
		"cut_report": &rkcyv1.CutReport{}, "frontier": &rkcyv1.Frontier{}, "steps": &rkcyv1.StepList{},
		"results":     &rkcyv1.ResultList{},
		"index_page":  &rkcyv1.IndexPage{},
		"index_entry": &rkcyv1.IndexEntry{},
		"schedule":    &rkcyv1.SchedulePayload{},
	}
	for prefix, m := range map[string]proto.Message{
		"process": &rkcyv1.ProcessRecord{}, "state": &rkcyv1.StateRecord{}, "platform": &rkcyv1.PlatformRecord{},
	} {
		kinds := m.ProtoReflect().Descriptor().Oneofs().ByName("kind").Fields()
		for i := range kinds.Len() {
			one := m.ProtoReflect().New()
			one.Set(kinds.Get(i), one.NewField(kinds.Get(i)))
			out[prefix+"."+string(kinds.Get(i).Name())] = one.Interface()
		}
	}
	return out
}

// Every recorded message still decodes to the same field values. Recordings have every field set.
func TestRecordedEnvelopes(t *testing.T) {
	seen := map[string]bool{}
	for name, empty := range wireMessages() {
		file := filepath.Join(wireDir, name)
		if *recordNew {
			recordEnvelope(t, file, empty)
		}
		files, err := filepath.Glob(file + "*.pb") // more than one if fields were added later
		if err != nil || len(files) == 0 {
			t.Errorf("%s was never recorded; run go test ./internal/core/engine -run RecordedEnvelopes -record (%v)", name, err)
		}
		for _, f := range files {
			seen[f] = true
			raw, err := os.ReadFile(f)
			if err != nil {
				t.Fatal(err)
			}
			text, err := os.ReadFile(strings.TrimSuffix(f, ".pb") + ".txt")
			if err != nil {
				t.Fatal(err)
			}
			got, want := empty.ProtoReflect().New().Interface(), empty.ProtoReflect().New().Interface()
			if err := proto.Unmarshal(raw, got); err != nil {
				t.Errorf("%s: %v", f, err)
				continue
			}
			if err := prototext.Unmarshal(text, want); err != nil {
				t.Errorf("%s: a recorded field no longer exists: %v", f, err)
				continue
			}
			if !proto.Equal(got, want) {
				t.Errorf("%s was\n%v\nand is now\n%v", f, want, got)
			}
		}
	}
	have, err := filepath.Glob(wireDir + "/*.pb")
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range have {
		if !seen[f] {
			t.Errorf("%s matches no message type", f)
		}
	}
}

// recordEnvelope records a message with every field set, unless an identical recording exists.
func recordEnvelope(t *testing.T, file string, empty proto.Message) {
	t.Helper()
	full := proto.Clone(empty)
	fillKind(full.ProtoReflect())
	for n := 1; ; n++ {
		at := file
		if n > 1 {
			at = fmt.Sprintf("%s.%d", file, n)
		}
		raw, err := os.ReadFile(at + ".pb")
		if err == nil {
			have := empty.ProtoReflect().New().Interface()
			if proto.Unmarshal(raw, have) == nil && proto.Equal(have, full) {
				return
			}
			continue
		}
		if raw, err = (proto.MarshalOptions{Deterministic: true}).Marshal(full); err != nil {
			t.Fatal(err)
		}
		text, err := prototext.MarshalOptions{Multiline: true}.Marshal(full)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.MkdirAll(wireDir, 0o755); err != nil {
			t.Fatal(err)
		}
		for suffix, data := range map[string][]byte{".pb": raw, ".txt": text} {
			if err := os.WriteFile(at+suffix, data, 0o644); err != nil {
				t.Fatal(err)
			}
		}
		return
	}
}

// fillKind sets every field of m. If m has a kind oneof, it fills only the member that is already
// set.
func fillKind(m protoreflect.Message) {
	kind := m.Descriptor().Oneofs().ByName("kind")
	if kind == nil {
		fill(m)
		return
	}
	if field := m.WhichOneof(kind); field.Message() != nil {
		fill(m.Mutable(field).Message())
	} else {
		m.Set(field, protoreflect.ValueOfInt64(int64(field.Number())))
	}
}

// logLine is a record of a recorded log.
type logLine struct {
	Topic      string `json:"topic"`
	Key, Value []byte
	Number     uint64
}

// recordedLog is the log of processors that stopped with four transactions in flight: a function
// that has locked a parent, a rename that waits for it, the addition of a child, and a saga that sleeps.
const recordedLog = wireDir + "/log.json"

// recordedFunctions registers the functions of the recorded log, and returns their calls.
func (k *relationRig) recordedFunctions() (renameBoth, add, saga txn.Step) {
	return register(k.functions, false, tied(rename("parent", "p1", "zoe"), rename("child", "c1", "y"))).Step,
		register(k.functions, false, addTo("p2", "c2", "z")).Step,
		register(k.functions, true, func(tx txn.Tx) (proto.Message, error) {
			key := tx.NewKey()
			txn.Call(tx, create("child", key, "", ""))
			if err := tx.(txn.Saga).Sleep(time.Minute); err != nil {
				return nil, err
			}
			return txn.Call(tx, remove("child", key)).Get()
		}).Step
}

func recordLog(t *testing.T) {
	t.Helper()
	k := newRelationRig(t, false)
	k.withRelation()
	k.run(0, create("parent", "p1", "anna", ""))
	k.run(0, create("parent", "p2", "bert", ""))
	k.run(0, create("child", "c1", "x", "p1"))
	renameBoth, add, saga := k.recordedFunctions()
	k.submitCall(saga)
	k.rest()
	k.submitCall(renameBoth)
	k.work("parent", false)
	k.submitSteps(rename("parent", "p1", "yvonne"))
	k.work("parent", false)
	k.submitCall(add)
	var lines []logLine
	for _, c := range k.concerns {
		for _, topic := range []string{"process.", "state.", "storage."} {
			for _, r := range k.log[tpOfTopic(topic+c)] {
				lines = append(lines, logLine{topic + c, r.Key, r.Value, r.Sequence})
			}
		}
	}
	for tp, offset := range k.committed {
		lines = append(lines, logLine{"committed", []byte(tp.Topic), fmt.Append(nil, offset), 0})
	}
	raw, err := json.MarshalIndent(lines, "", " ")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(recordedLog, raw, 0o644); err != nil {
		t.Fatal(err)
	}
}

// The current program finishes the transactions that released versions left in flight.
func TestRecordedLog(t *testing.T) {
	if _, err := os.Stat(recordedLog); err != nil && *recordNew {
		recordLog(t)
	}
	raw, err := os.ReadFile(recordedLog)
	if err != nil {
		t.Fatal(err)
	}
	var lines []logLine
	if err := json.Unmarshal(raw, &lines); err != nil {
		t.Fatal(err)
	}
	inBothLayouts(t, func(k *relationRig) {
		k.withRelation()
		held := 0
		for _, l := range lines {
			if l.Topic == "committed" {
				var offset int64
				if _, err := fmt.Sscan(string(l.Value), &offset); err != nil {
					t.Fatal(err)
				}
				k.committed[tpOfTopic(string(l.Key))] = offset
				continue
			}
			if strings.HasPrefix(l.Topic, "state.") && len(l.Value) > 0 {
				held++
			}
			k.append(logrecord.Record{Topic: l.Topic, Key: l.Key, Value: l.Value, Sequence: l.Number})
		}
		if held < 2 {
			t.Fatalf("the log has %d state records; the test needs at least 2", held)
		}
		k.recordedFunctions()
		k.takeOver(k.concerns...)
		k.advance(time.Minute)
		for n, code := range map[byte]errcode.Code{4: 0, 5: 0, 6: 0, 7: 0} {
			k.ended(txn.ID{15: n}, code)
		}
		child := &person{}
		k.must(proto.Unmarshal(k.run(0, do("child", "c1", txn.CommandRead, &person{})).GetValue(), child))
		if nameOf(child) != "y" {
			t.Errorf("the child is %v, want the name y", child)
		}
		k.knows("p1", "c1")
		k.knows("p2", "c2")
		k.taken("bert=p2 yvonne=p1")
		k.consistent()
		k.free()
	})
}
