package edgecmd_test

import (
	"strings"
	"testing"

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

// An interrupted batch can be sent again, because each request keeps its key.
func TestRepeatedBatchHasTheSameKeys(t *testing.T) {
	s := serve(t, rpg())
	var keys []string
	s.answer = func(string, proto.Message) (proto.Message, error) {
		keys = append(keys, s.header.Get("idempotency-key")...)
		return nil, status.Error(codes.Unavailable, "gone")
	}
	requests := fileOf(t, "", `{"method":"FundCharacter"}`, `{"method":"FundCharacter"}`)
	for range 2 {
		if o := s.run(t, rpg(), "batch", "-f", requests, "--key-prefix", "run1"); o.code != 4 {
			t.Errorf("exit %d %s", o.code, o.err)
		}
	}
	if got := strings.Join(keys, " "); got != "run1-2 run1-2" {
		t.Errorf("the edge has received the keys %q", got)
	}
}
