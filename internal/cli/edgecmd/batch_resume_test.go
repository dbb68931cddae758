package edgecmd_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// An interrupted run resumes after its last result. Every request gets exactly one result, in
// order, and resent requests keep their idempotency keys.
func TestBatchResume(t *testing.T) {
	s, sent := batchServer(t)
	answer := s.answer
	var lines []string
	for i := range 123 {
		id := "p"
		if i == 3 {
			id = "bad"
		}
		lines = append(lines, fmt.Sprintf(`{"method":"ReadPlayer","request_id":"%d","body":{"id":%q}}`, i, id))
	}
	requests, results := fileOf(t, lines...), filepath.Join(t.TempDir(), "results.jsonl")
	var keys []string // of the request whose response is lost, and of the next one
	s.answer = func(method string, in proto.Message) (proto.Message, error) {
		out, err := answer(method, in)
		if n := sent.Load(); n == 51 || n == 52 {
			keys = append(keys, s.header.Get("idempotency-key")...)
		}
		if sent.Load() == 51 {
			return nil, status.Error(codes.Unavailable, "gone")
		}
		return out, errors.Join(err)
	}
	args := []string{"batch", "-f", requests, "-o", results, "--key-prefix", "run1"}
	if o := s.run(t, rpg(), args...); o.code != 4 || strings.Contains(o.out, "{") {
		t.Fatalf("exit %d %s %s", o.code, o.err, o.out)
	}
	have := func() []line {
		t.Helper()
		text, err := os.ReadFile(results)
		if err != nil {
			t.Fatal(err)
		}
		return linesOf(t, string(text))
	}
	if n := len(have()); n != 50 {
		t.Fatalf("%d results", n)
	}
	// Simulate a kill in the middle of writing a line.
	f, err := os.OpenFile(results, os.O_APPEND|os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteString(`{"request_id":"50","bo`)
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
	if o := s.run(t, rpg(), args...); o.code != 2 || !strings.Contains(o.err, "--resume") {
		t.Errorf("previous results would be lost: exit %d %s", o.code, o.err)
	}
	if o := s.run(t, rpg(), "batch", "-f", requests, "-o", results, "--resume"); o.code != 2 ||
		!strings.Contains(o.err, "line 51 has no idempotency_key") {
		t.Errorf("exit %d %s", o.code, o.err)
	}
	o := s.run(t, rpg(), append(args, "--resume")...)
	if o.code != 0 {
		t.Fatalf("exit %d %s", o.code, o.err)
	}
	for i, one := range have() {
		if one.ID != fmt.Sprint(i) || (one.Error != nil) != (i == 3) {
			t.Fatalf("result %d is %+v", i, one)
		}
	}
	if n := len(have()); n != len(lines) {
		t.Errorf("%d results", n)
	}
	if !slices.Equal(keys, []string{"run1-51", "run1-51"}) {
		t.Errorf("the lost request and its repetition have the keys %q", keys)
	}
	// Resuming a finished run sends nothing, and a different request file is detected.
	before := sent.Load()
	if o := s.run(t, rpg(), append(args, "--resume")...); o.code != 0 || sent.Load() != before ||
		!strings.Contains(o.out+o.err, "nothing is left to send") {
		t.Errorf("exit %d %s", o.code, o.err)
	}
	for _, other := range []string{fileOf(t, lines[1:]...), fileOf(t, lines[:10]...)} {
		if o := s.run(t, rpg(), "batch", "-f", other, "-o", results, "--resume"); o.code != 2 ||
			!strings.Contains(o.err, "from a different request file") {
			t.Errorf("exit %d %s", o.code, o.err)
		}
	}
	if o := s.run(t, rpg(), "batch", "-f", requests, "--resume"); o.code != 2 {
		t.Errorf("--resume without --output: exit %d %s", o.code, o.err)
	}
}

// A run that was interrupted before its first result may still have taken effect, so resuming it
// requires idempotency keys. A run that never started needs none.
func TestBatchResumeWithoutResults(t *testing.T) {
	s, sent := batchServer(t)
	answer, lost := s.answer, true
	s.answer = func(method string, in proto.Message) (proto.Message, error) {
		out, err := answer(method, in)
		if lost {
			return nil, status.Error(codes.Unavailable, "gone")
		}
		return out, err
	}
	const one = `{"method":"ReadPlayer","body":{"id":"p"}}`
	requests, results := fileOf(t, one, one), filepath.Join(t.TempDir(), "results.jsonl")
	if o := s.run(t, rpg(), "batch", "-f", requests, "-o", results); o.code != 4 || sent.Load() != 1 {
		t.Fatalf("exit %d %s, sent %d", o.code, o.err, sent.Load())
	}
	if text, err := os.ReadFile(results); err != nil || len(text) != 0 {
		t.Fatalf("there are results: %q %v", text, err)
	}
	lost = false
	if o := s.run(t, rpg(), "batch", "-f", requests, "-o", results, "--resume"); o.code != 2 ||
		!strings.Contains(o.err, "line 1 has no idempotency_key") || sent.Load() != 1 {
		t.Errorf("exit %d %s, sent %d", o.code, o.err, sent.Load())
	}
	if o := s.run(t, rpg(), "batch", "-f", requests, "-o", results+".new", "--resume"); o.code != 0 || sent.Load() != 3 {
		t.Errorf("nothing was sent before: exit %d %s, sent %d", o.code, o.err, sent.Load())
	}
}

// With --output, failures are reported with their line numbers. With --mode stop, nothing runs
// after a failure, even in a resumed run.
func TestBatchOutput(t *testing.T) {
	s, sent := batchServer(t)
	requests, results := fileOf(t, readLine(0, "p"), "", readLine(1, "bad"), readLine(2, "p")), filepath.Join(t.TempDir(), "results.jsonl")
	o := s.run(t, rpg(), "batch", "-f", requests, "-o", results, "--mode", "stop")
	if o.code != 3 || !strings.Contains(o.out, "line 3: NOT_FOUND: no") {
		t.Errorf("exit %d %s", o.code, o.err)
	}
	text, err := os.ReadFile(results)
	if err != nil {
		t.Fatal(err)
	}
	two := strings.Join(strings.SplitAfter(string(text), "\n")[:2], "")
	if err := os.WriteFile(results, []byte(two), 0o600); err != nil {
		t.Fatal(err)
	}
	sent.Store(0)
	o = s.run(t, rpg(), "batch", "-f", requests, "-o", results, "--mode", "stop", "--resume")
	text, err = os.ReadFile(results)
	if got := linesOf(t, string(text)); err != nil || o.code != 3 || sent.Load() != 0 || len(got) != 3 ||
		got[2].Error.Code != int(codes.Aborted) {
		t.Errorf("exit %d %s, sent %d\n%s", o.code, o.err, sent.Load(), text)
	}
}
