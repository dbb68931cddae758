package edgecmd_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// The errors have no details, like those for a broken connection and for a proxy's 404 page.
func TestWriteWithoutResponseIsUnknownOutcome(t *testing.T) {
	s := serve(t, rpg())
	for _, c := range []codes.Code{codes.Unavailable, codes.Unimplemented, codes.DeadlineExceeded} {
		s.answer = func(string, proto.Message) (proto.Message, error) { return nil, status.Error(c, "no") }
		if o := s.run(t, rpg(), "fund", "character", "id=c", "gold=7"); o.code != 4 || !strings.Contains(o.err, "outcome: unknown") {
			t.Errorf("a write after %v: exit %d %s", c, o.code, o.err)
		}
		if o := s.run(t, rpg(), "read", "player", "id=p"); o.code != 4 || strings.Contains(o.err, "effect") {
			t.Errorf("a read after %v: exit %d %s", c, o.code, o.err)
		}
	}
}

func TestWriteFailsOverWithTheKeyThatItReports(t *testing.T) {
	a, b := serve(t, rpg()), serve(t, rpg())
	a.answer = func(string, proto.Message) (proto.Message, error) {
		return nil, status.Error(codes.Unavailable, "gone")
	}
	b.answer = a.answer
	o := a.run(t, rpg(), "fund", "character", "id=c", "gold=7", "--edge", a.addr+","+b.addr)
	for _, s := range []*server{a, b} {
		s.mu.Lock()
		if keys := s.header.Get("idempotency-key"); len(keys) != 1 || !strings.Contains(o.err, keys[0]) {
			t.Errorf("an edge has received the keys %q, and the error is %s", keys, o.err)
		}
		s.mu.Unlock()
	}
	if o := a.run(t, rpg(), "fund", "character", "id=c", "--idempotency-key", ""); o.code != 2 {
		t.Errorf("an empty key: exit %d %s", o.code, o.err)
	}
}

func TestRejectionInResumedBatchIsUnknownOutcome(t *testing.T) {
	s, _ := batchServer(t)
	s.answer = func(string, proto.Message) (proto.Message, error) {
		return nil, refusal(t, codes.ResourceExhausted, "busy", &errdetails.ErrorInfo{})
	}
	requests := fileOf(t, `{"method":"FundCharacter","idempotency_key":"k"}`)
	// The empty file is that of an interrupted run.
	for results, unknown := range map[string]bool{fileOf(t): true, filepath.Join(t.TempDir(), "new"): false} {
		o := s.run(t, rpg(), "batch", "-f", requests, "-o", results, "--resume")
		text, err := os.ReadFile(results)
		if err != nil || !strings.Contains(string(text), "busy") || strings.Contains(string(text), `"unknown"`) != unknown {
			t.Errorf("got %s (%v, %s), want an unknown outcome: %t", text, err, o.err, unknown)
		}
	}
}
