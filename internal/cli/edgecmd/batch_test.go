package edgecmd_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/text/encoding/unicode"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
)

// batchServer counts its calls. IDs that start with "bad" are not found.
func batchServer(t *testing.T) (*server, *atomic.Int64) {
	var sent atomic.Int64
	s := serve(t, rpg())
	s.answer = func(_ string, in proto.Message) (proto.Message, error) {
		sent.Add(1)
		if strings.Contains(fmt.Sprint(in), `"bad`) {
			return nil, refusal(t, codes.NotFound, "no \u009b", &errdetails.ErrorInfo{})
		}
		return &rpgv1.PlayerView{Username: "a\x1b"}, nil
	}
	return s, &sent
}

func fileOf(t *testing.T, lines ...string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "requests.jsonl")
	if err := os.WriteFile(name, []byte(strings.Join(lines, "\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

func readLine(i int, id string) string {
	return fmt.Sprintf(`{"method":"ReadPlayer","request_id":"%d","idempotency_key":"k%d","body":{"id":%q}}`, i, i, id)
}

type line struct {
	ID    string                     `json:"request_id"`
	Body  *struct{ Username string } `json:"body"`
	Error *struct{ Code int }        `json:"error"`
}

func linesOf(t *testing.T, out string) (all []line) {
	t.Helper()
	printableOnly(t, out)
	for text := range strings.Lines(out) {
		var l line
		if err := json.Unmarshal([]byte(text), &l); err != nil {
			t.Fatalf("%v: %s", err, text)
		}
		all = append(all, l)
	}
	return all
}

func TestBatch(t *testing.T) {
	s, sent := batchServer(t)
	file := fileOf(t, readLine(0, "p"), "", `{"method":"/rpg.v1.RpgService/ReadPlayer","body":{"id":"bad"}}`, readLine(2, "q"))
	o := s.run(t, rpg(), "batch", "-f", file, "--mode", "parallel", "--max-parallel", "7")
	got := linesOf(t, o.out)
	if o.code != 3 || o.err != "1 of 3 requests failed" || len(got) != 3 || got[0].Body.Username != "a\x1b" ||
		got[1].Error.Code != int(codes.NotFound) || got[2].ID != "2" {
		t.Errorf("exit %d %s\n%s", o.code, o.err, o.out)
	}
	o = s.run(t, rpg(), "batch", "-f", fileOf(t, "\uFEFF"+readLine(2, "p")+"\r\n")) // as saved on Windows
	method, _ := s.last()
	if o.code != 0 || sent.Load() != 4 || method != rpgv1.RpgService_ReadPlayer_FullMethodName ||
		!slices.Equal(s.header.Get("idempotency-key"), []string{"k2"}) {
		t.Errorf("exit %d %s after %d calls; the last was %s with %v", o.code, o.err, sent.Load(), method, s.header)
	}
	wide, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(readLine(3, "p") + "\r\n" + readLine(4, "q"))
	if o = s.run(t, rpg(), "batch", "-f", fileOf(t, wide)); o.code != 0 || sent.Load() != 6 { // as PowerShell writes it
		t.Errorf("exit %d %s after %d calls", o.code, o.err, sent.Load())
	}
}

// The first three requests wait for each other, and no more run at once.
func TestBatchLimitsConcurrency(t *testing.T) {
	s, _ := batchServer(t)
	var arrived, running atomic.Int64
	together := make(chan struct{})
	s.answer = func(string, proto.Message) (proto.Message, error) {
		defer running.Add(-1)
		if n := running.Add(1); n > 3 {
			t.Errorf("%d requests run at once", n)
		}
		if arrived.Add(1) == 3 {
			close(together)
		}
		<-together
		return &rpgv1.PlayerView{}, nil
	}
	file := fileOf(t, slices.Repeat([]string{readLine(0, "p")}, 40)...)
	if o := s.run(t, rpg(), "batch", "-f", file, "--mode", "parallel", "--max-parallel", "3"); o.code != 0 {
		t.Errorf("exit %d %s", o.code, o.err)
	}
}

func TestBatchWaitsOutRateLimit(t *testing.T) {
	s, sent := batchServer(t)
	s.answer = func(string, proto.Message) (proto.Message, error) {
		if sent.Add(1) < 3 {
			return nil, refusal(t, codes.ResourceExhausted, "too fast", &errdetails.ErrorInfo{}, &errdetails.RetryInfo{})
		}
		return &rpgv1.PlayerView{}, nil
	}
	if o := s.run(t, rpg(), "batch", "-f", fileOf(t, readLine(0, "p"))); o.code != 0 || sent.Load() != 3 {
		t.Errorf("exit %d %s after %d calls", o.code, o.err, sent.Load())
	}
}

// An update request in a batch file gets an update mask that lists the fields in its JSON, just as
// it would over HTTP.
func TestBatchFillsMasks(t *testing.T) {
	s := serve(t, rpg())
	o := s.run(t, rpg(), "batch", "-f", fileOf(t, `{"method":"UpdatePlayer","body":{"player":{"id":"p","active":false}}}`))
	if _, asked := s.last(); o.code != 0 || !strings.Contains(asked, `"update_mask":"active"`) {
		t.Errorf("exit %d %s, sent %s", o.code, o.err, asked)
	}
}

// With --mode stop, nothing is sent after a failure, but every request still gets a result line.
func TestBatchResultsAreInOrder(t *testing.T) {
	s, sent := batchServer(t)
	lines := make([]string, 103)
	for i := range lines {
		lines[i] = readLine(i, "p")
	}
	lines[70] = readLine(70, "bad")
	for mode, want := range map[string]struct{ sent, failed int64 }{"ordered": {103, 1}, "parallel": {103, 1}, "stop": {71, 1 + 32}} {
		sent.Store(0)
		o := s.run(t, rpg(), "batch", "-f", fileOf(t, lines...), "--mode", mode)
		got := linesOf(t, o.out)
		if o.code != 3 || len(got) != len(lines) || sent.Load() != want.sent ||
			o.err != fmt.Sprintf("%d of 103 requests failed", want.failed) {
			t.Fatalf("%s: exit %d %s, %d lines, %d calls", mode, o.code, o.err, len(got), sent.Load())
		}
		for i, l := range got {
			if l.ID != fmt.Sprint(i) {
				t.Fatalf("%s: line %d has request ID %s", mode, i, l.ID)
			}
		}
	}
}

// Nothing is sent if any line is invalid.
func TestBatchUsage(t *testing.T) {
	s, sent := batchServer(t)
	good := fileOf(t, readLine(0, "p"))
	bad := fileOf(t, `{"method":"ReadPlayr"}`, readLine(1, "p"), `{`, `{"method":"ReadPlayer","body":{"ide":"1"}}`,
		`{"method":"other.v1.S/Do"}`, `{"mthod":""}`)
	o := s.run(t, rpg(), "batch", "-f", bad)
	for _, want := range []string{
		`line 1: "ReadPlayr"`, `did you mean "ReadPlayer"`, "line 3: ", "line 4: body: ", "line 5: ", "line 6: unknown field",
	} {
		if o.code != 2 || !strings.Contains(o.err, want) {
			t.Errorf("exit %d, %q is not in %s", o.code, want, o.err)
		}
	}
	for _, args := range [][]string{
		{}, {"-f", filepath.Join(t.TempDir(), "none")}, {"-f", fileOf(t)}, {"-f", good, "--mode", "atomic"},
		{"-f", good, "--max-parallel", "2"},
		{"-f", good, "x"}, {"-f", good, "--idempotency-key", "k"}, {"-f", good, "--timeout", "0s"},
	} {
		if o := s.run(t, rpg(), append([]string{"batch"}, args...)...); o.code != 2 {
			t.Errorf("%v: exit %d %s", args, o.code, o.err)
		}
	}
	if sent.Load() != 0 {
		t.Errorf("sent %d requests", sent.Load())
	}
	if o := command(t.Context(), rpg(), nil, "edge", "batch", "-f", good, "--edge", "127.0.0.1:1"); o.code != 4 {
		t.Errorf("unreachable edge: exit %d %s", o.code, o.err)
	}
}
