package txnstate

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestErrorRoundTrip(t *testing.T) {
	for c := range rkcyv1.Code_name {
		e := txn.Errorf(errcode.Code(c), "message").With("a", "b")
		raw, err := proto.Marshal(ErrorToProto(e))
		if err != nil {
			t.Fatal(err)
		}
		p := &rkcyv1.Error{}
		if err := proto.Unmarshal(raw, p); err != nil {
			t.Fatal(err)
		}
		if got := ErrorFromProto(p); got.Code != e.Code || got.Message != e.Message || !maps.Equal(got.Details, e.Details) {
			t.Errorf("%v became %v", e, got)
		}
	}
}

// An error with invalid UTF-8 or huge contents is still serializable and small.
func TestErrorIsSanitizedAndTruncated(t *testing.T) {
	e := txn.Errorf(errcode.Internal, "%s", "\xff"+strings.Repeat("é", 1<<20))
	for i := range 1000 {
		e = e.With(fmt.Sprint("key\xff", i), strings.Repeat("\xc3", 1<<12))
	}
	raw, err := proto.Marshal(ErrorToProto(e))
	if err != nil {
		t.Fatal(err)
	}
	if len(raw) > 1<<18 {
		t.Errorf("an error of %d bytes", len(raw))
	}
	short := ErrorToProto(txn.Errorf(errcode.Internal, "é€").With("k", "v"))
	if short.GetMessage() != "é€" || short.GetDetails()["k"] != "v" {
		t.Errorf("a short error was modified: %v", short)
	}
	if got := ErrorToProto(txn.Errorf(errcode.Internal, "a%s", strings.Repeat("é", 1<<16))).GetMessage(); !strings.HasSuffix(got, "é…") {
		t.Errorf("truncated inside a character: %q", got)
	}
}

func TestIDs(t *testing.T) {
	var ids []txn.ID
	for range 1000 {
		ids = append(ids, txn.NewID())
	}
	if !slices.IsSortedFunc(ids, func(a, b txn.ID) int { return bytes.Compare(a[:], b[:]) }) {
		t.Error("ids of one process do not sort by time")
	}
	for _, id := range ids[:10] {
		ms := int64(0)
		for _, b := range id[:6] {
			ms = ms<<8 | int64(b)
		}
		if d := time.Since(time.UnixMilli(ms)); d < -time.Minute || d > time.Hour {
			t.Errorf("%v was made %v ago", id, d)
		}
		back, err := txn.ParseID(id.String())
		if err != nil || back != id {
			t.Errorf("%v became %v: %v", id, back, err)
		}
		back, err = IDFromBytes(id[:])
		if err != nil || back != id {
			t.Errorf("%v became %v: %v", id, back, err)
		}
	}
	if _, err := txn.ParseID("no id"); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Error(err)
	}
	for _, n := range []int{0, 15, 17} {
		if _, err := IDFromBytes(make([]byte, n)); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("%d bytes: %v", n, err)
		}
	}
	if one, other := txn.NewID().String(), txn.NewID().String(); txnlimit.CheckKey(one) != nil || one == other {
		t.Error("NewID returned an invalid or duplicate key")
	}
}

// goodVisit returns the second visit of a function that has locked one instance.
func goodVisit() *rkcyv1.Visit {
	return &rkcyv1.Visit{
		Attempt: 1, Visit: 1, Participants: []*rkcyv1.Participant{{Topic: "a"}}, Target: &rkcyv1.Step{Concern: "b", Key: "1"},
		Steps: []*rkcyv1.Step{
			{Concern: "a", Key: "1", Command: "Do", Result: &rkcyv1.StepResult{}}, {Concern: "b", Key: "1", Command: "Do"},
		},
		Txn: &rkcyv1.Transaction{
			Id: make([]byte, 16), ReplyTo: &rkcyv1.ReplyTo{}, Call: &rkcyv1.Step{Function: "f"},
		},
		Hints: []*rkcyv1.Step{{Concern: "a", Key: "1", Command: "Do"}},
	}
}

func TestCheckVisit(t *testing.T) {
	if err := CheckVisit(goodVisit()); err != nil {
		t.Fatal(err)
	}
	for name, spoil := range map[string]func(*rkcyv1.Visit){
		"no transaction":            func(v *rkcyv1.Visit) { v.Txn = nil },
		"short id":                  func(v *rkcyv1.Visit) { v.Txn.Id = make([]byte, 15) },
		"no call":                   func(v *rkcyv1.Visit) { v.Txn.Call = nil },
		"call with a result":        func(v *rkcyv1.Visit) { v.Txn.Call.Result = &rkcyv1.StepResult{} },
		"call that waits":           func(v *rkcyv1.Visit) { v.Txn.Call.Wait = &rkcyv1.Wait{} },
		"no target":                 func(v *rkcyv1.Visit) { v.Target, v.Hints = nil, nil },
		"attempt 0":                 func(v *rkcyv1.Visit) { v.Attempt = 0 },
		"unknown mode":              func(v *rkcyv1.Visit) { v.Txn.Mode = 99 },
		"step without key":          func(v *rkcyv1.Visit) { v.Steps[1].Key = "" },
		"hint without Concern":      func(v *rkcyv1.Visit) { v.Hints[0].Concern = "" },
		"empty constraint":          func(v *rkcyv1.Visit) { v.Constraints = []*rkcyv1.Step{{}} },
		"idempotency without a key": func(v *rkcyv1.Visit) { v.Visit, v.CheckIdempotency = 0, true },
		"participant without topic": func(v *rkcyv1.Visit) { v.Participants[0].Topic = "" },
		"bad participant":           func(v *rkcyv1.Visit) { v.Participants[0].Partition = -1 },
	} {
		v := goodVisit()
		spoil(v)
		if CheckVisit(v) == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

type coordinatedBy string

func (coordinatedBy) Route(concern, _ string) (string, int32, error) { return concern, 0, nil }

func (c coordinatedBy) IdempotencyCoordinator() string { return string(c) }

// A partition key selects where a function starts, but never the coordinator partition of its idempotency key.
func TestFirstVisitStartsWithPartitionKey(t *testing.T) {
	const partitions = 1 << 20
	for value, usable := range map[string]bool{
		"eu": true, "7": true, "a/b%2F": true, "": false, "a}b": false, "\x00": false, "\xff": false,
		strings.Repeat("k", txnlimit.MaxKeyBytes): false,
	} {
		for _, key := range []*rkcyv1.Idempotency{nil, {Key: "k"}} {
			own := goodVisit().GetTxn()
			own.Idempotency = key
			v := FirstVisit(own, value, coordinatedBy("a"))
			if err := CheckVisit(v); err != nil || UsesInstance(v) {
				t.Errorf("%q: %v, %v", value, v, err)
			}
			_, start := Instance(v)
			if near := logrecord.NoPartitionKey.Partition(start, partitions) == logrecord.WholeKey.Partition(value,
				partitions); value != "" && near != usable {
				t.Errorf("%q: the function starts at %q", value, start)
			}
			if _, to := Destination(v, coordinatedBy("a")); key != nil && to != CoordinatorKey("k") {
				t.Errorf("%q: the key is checked at %q", value, to)
			}
		}
	}
}

// The wait has ended at 2000 on one worker, and the next step runs on another.
func TestStepNeverSeesTimeBeforeEndOfWait(t *testing.T) {
	for workerMs, want := range map[int64]int64{0: 2000, 1900: 2000, 2100: 2100} {
		v := &rkcyv1.Visit{Txn: &rkcyv1.Transaction{EffectiveTimeMs: 1000}, Saga: &rkcyv1.Saga{TimeMs: 2000}, TimeMs: workerMs}
		if got := EffectiveTimeMs(v); got != want {
			t.Errorf("with the worker's time %d, the step sees %d; want %d", workerMs, got, want)
		}
	}
}
