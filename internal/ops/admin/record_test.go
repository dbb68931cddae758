package admin

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// types returns a Concern "thing" that uses platform messages as its instances, payloads and
// results.
func types() Types {
	own := map[string]func() proto.Message{"Take": func() proto.Message { return new(rkcyv1.UniqueEntry) }}
	return Types{
		Concerns:  map[string]Messages{"thing": {Instance: own["Take"], Payload: own, Result: own}},
		Functions: txnfunc.Set{"lab.v1.Lab.Mix": {NewInput: own["Take"], NewResult: own["Take"]}},
	}
}

func topic(kind topology.Kind) string { return topology.TopicName("p", "e", "thing", kind, 1) }

func entry(t testing.TB, owner string) []byte {
	return marshal(t, &rkcyv1.UniqueEntry{Value: "v", Owner: owner})
}

// The decoder expands payloads, instances and results, including those in responses and dead
// letters.
func TestDecodeExpandsApplicationMessages(t *testing.T) {
	id := txn.NewID()
	transaction := &rkcyv1.Transaction{
		Id: id[:], SubmitTimeMs: 1_700_000_000_123, Call: &rkcyv1.Step{Function: "lab.v1.Lab.Mix", Payload: entry(t, "request")},
	}
	transaction.Secret = []byte("sixteen bytes...")
	steps := []*rkcyv1.Step{
		{
			Concern: "thing", Key: "a", Command: "Take", Payload: entry(t, "payload"),
			Result: &rkcyv1.StepResult{Value: entry(t, "result"), Version: 4},
		},
		{
			Concern: "thing", Key: "b", Command: txn.CommandUpdate,
			Payload: marshal(t, &rkcyv1.UpdatePayload{Value: entry(t, "updated"), Paths: []string{"owner"}}),
		},
		{Concern: "other", Key: "c", Command: "Unknown", Payload: []byte("zzz")},
	}
	scheduled := &rkcyv1.Lock{TxnId: id[:], Key: "a", Calls: []*rkcyv1.CallChange{{Name: "n", Txn: marshal(t, transaction)}}}
	schedule := &rkcyv1.Step{
		Concern: "thing", Key: "a", Command: txn.CommandSchedule,
		Payload: marshal(t, &rkcyv1.SchedulePayload{Call: transaction.GetCall()}),
	}
	d := NewDecoder(types())
	visit := &rkcyv1.ProcessRecord{
		Kind: &rkcyv1.ProcessRecord_Visit{
			Visit: &rkcyv1.Visit{Txn: transaction, Attempt: 2, Visit: 1, Steps: steps, Target: txnstate.Hint(steps[1])},
		},
	}
	for _, c := range []struct {
		kind  topology.Kind
		value proto.Message
		what  string
		key   string
		words []string
	}{
		{topology.KindProcess, visit, "visit", "b", []string{
			`"owner":"request"`, `"owner":"payload"`, `"owner":"updated"`, `"paths":["owner"]`, `"owner":"result"`,
			`"payload":"(masked)"`, `"secret":"(masked)"`, "2023-11-14T22:13:20.123Z", id.String(),
		}},
		{topology.KindResponse, &rkcyv1.Response{TxnId: id[:], Concern: "thing", Command: "Take", Value: entry(t, "answered")},
			"response", "", []string{`"owner":"answered"`}},
		{topology.KindResponse, &rkcyv1.Response{
			TxnId: id[:], Error: &rkcyv1.Error{Code: rkcyv1.Code_CODE_NOT_FOUND, Message: "gone"},
		}, "error", "", []string{"gone"}},
		{topology.KindStorage, &rkcyv1.Change{
			Key: "a", TxnId: id[:], After: &rkcyv1.Instance{Version: 3, Value: entry(t, "after")},
		}, "change", "a", []string{`"owner":"after"`}},
		{topology.KindStorage, &rkcyv1.Change{Key: "a", TxnId: id[:], Before: entry(t, "before")}, "deleted", "a",
			[]string{`"owner":"before"`}},
		{topology.KindState, &rkcyv1.StateRecord{
			Kind: &rkcyv1.StateRecord_Lock{
				Lock: &rkcyv1.Lock{TxnId: id[:], Key: "a", Intent: &rkcyv1.Instance{Version: 1, Value: entry(t, "pending")}},
			},
		}, "lock", "a", []string{`"owner":"pending"`}},
		{topology.KindState, &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Lock{Lock: scheduled}}, "lock", "a",
			[]string{`"owner":"request"`, `"secret":"(masked)"`}},
		{topology.KindDeadLetter, &rkcyv1.DeadLetter{TxnId: id[:], Key: []byte("a"), Value: marshal(t, schedule)},
			"dead_letter", "a", []string{`"owner":"request"`}},
		{topology.KindState, &rkcyv1.StateRecord{
			Kind: &rkcyv1.StateRecord_SuspendedVisit{
				SuspendedVisit: &rkcyv1.SuspendedVisit{Key: "b", Visit: visit.GetVisit(), Stuck: true},
			},
		}, logreader.StateStuck, "b", []string{`"owner":"payload"`}},
		{topology.KindDeadLetter, &rkcyv1.DeadLetter{
			Topic: "t", Reason: "why", TxnId: id[:], Key: []byte("a"), Value: marshal(t, steps[0]),
		}, "dead_letter", "a", []string{`"owner":"payload"`, `"reason":"why"`}},
		{topology.KindDeadLetter, &rkcyv1.DeadLetter{Topic: "t", Reason: "why", Value: marshal(t, visit)},
			"dead_letter", "", []string{`"owner":"payload"`}},
		{topology.KindStorage, &rkcyv1.Change{Key: "a", After: &rkcyv1.Instance{Version: 3, Value: []byte{0xff}}},
			"change", "a", []string{`"undecodable":"base64:/w=="`, "not a rkcy.v1.UniqueEntry"}},
	} {
		e := d.Decode(logrecord.Record{Topic: topic(c.kind), Value: marshal(t, c.value), Time: time.Now()})
		raw, err := json.Marshal(e.GetRecord().AsInterface())
		if err != nil {
			t.Fatal(err)
		}
		if e.GetWhat() != c.what || e.GetKey() != c.key {
			t.Errorf("%s of %q, want %s of %q", e.GetWhat(), e.GetKey(), c.what, c.key)
		}
		for _, w := range c.words {
			if !strings.Contains(string(raw), w) {
				t.Errorf("%s lacks %s: %s", c.what, w, raw)
			}
		}
	}
}

// A function that runs in one processor names its instances only in its response.
func TestWatchFindsFunctionByItsCalls(t *testing.T) {
	id := txn.NewID()
	calls := marshal(t, &rkcyv1.StepList{
		Steps: []*rkcyv1.Step{{Function: "inner", Calls: []*rkcyv1.Step{{Concern: "thing", Key: "a", Command: "Take"}}}},
	})
	e := NewDecoder(types()).Brief(logrecord.Record{
		Topic: topic(topology.KindResponse), Value: marshal(t, &rkcyv1.Response{TxnId: id[:], Function: "outer", Calls: calls}),
	})
	if e.GetText() != "outer, committed" {
		t.Errorf("text %q", e.GetText())
	}
	for at, want := range map[instance]bool{
		{"thing", "a"}: true, {"thing", ""}: true, {"", "a"}: true, {"thing", "b"}: false, {"other", ""}: false,
	} {
		f := recordFilter{filter: &adminv1.WatchRecordsRequest{Concern: at.concern, Key: at.key}, transactions: map[string]bool{}}
		if f.wants(e) != want {
			t.Errorf("filter %v: want %v", at, want)
		}
	}
}

// Every recorded sample of the log formats can be decoded.
func TestDecodeRecorded(t *testing.T) {
	files, err := filepath.Glob("../../../internal/core/engine/testdata/wire/*.pb")
	if err != nil || len(files) < 10 {
		t.Fatalf("%d recorded records, %v", len(files), err)
	}
	for _, file := range files {
		kind := map[string]topology.Kind{
			"process": topology.KindProcess, "state": topology.KindState, "change": topology.KindStorage, "response": topology.KindResponse,
			"dead_letter": topology.KindDeadLetter,
		}[strings.Split(filepath.Base(file), ".")[0]]
		if kind == "" {
			continue // a payload, or a record that no command shows
		}
		raw, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		e := NewDecoder(types()).Decode(logrecord.Record{Topic: topic(kind), Key: []byte("k"), Value: raw})
		if e.GetWhat() == "undecodable" || e.GetWhat() == "" || e.GetRecord() == nil {
			t.Errorf("%s: %q %q", file, e.GetWhat(), e.GetText())
		}
	}
}

// For any input, the decoder returns a description that can be serialized.
func FuzzDecode(f *testing.F) {
	id := txn.NewID()
	f.Add("state", append(append([]byte{'h'}, id[:]...), 0, 0, 0, 1, 0, 0, 0, 0), []byte(nil))
	f.Add("state", []byte("s"), []byte(nil))
	f.Add("process", []byte("k\x1b[2J"), []byte("\xff\xfe"))
	f.Add("error", []byte(nil), marshal(f, &rkcyv1.DeadLetter{Reason: "\x1b]0;x\x07", Key: id[:]}))
	f.Add("process", []byte(nil), marshal(f, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: &rkcyv1.Visit{
		Txn: &rkcyv1.Transaction{Mode: rkcyv1.Mode_MODE_SAGA}, Saga: &rkcyv1.Saga{Position: 7, Undo: &rkcyv1.Error{}}, Visit: 4_000_000_000,
	}}}))
	f.Add("nosuch", []byte("k"), []byte("v"))
	f.Fuzz(func(t *testing.T, kind string, key, value []byte) {
		d := NewDecoder(types())
		e := d.Decode(logrecord.Record{Topic: fmt.Sprintf("rkcy.p.e.thing.%s.0001", kind), Key: key, Value: value})
		if e.GetWhat() == "" {
			t.Error("the description is empty")
		}
		if _, err := protojson.Marshal(e.WatchedRecord); err != nil {
			t.Errorf("%v: %q", err, e)
		}
	})
}
