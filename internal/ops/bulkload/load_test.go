package bulkload_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/ops/bulkload"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// fileOf returns a file of instances with the key "value" and the field "owner".
func fileOf(t *testing.T, content string) bulkload.File {
	t.Helper()
	model, err := admin.Types{Concerns: map[string]admin.Messages{"entry": {
		Instance: func() proto.Message { return &rkcyv1.UniqueEntry{} },
		KeyOf:    func(m proto.Message) string { return m.(*rkcyv1.UniqueEntry).GetValue() },
	}}}.Model("entry")
	if err != nil {
		t.Fatal(err)
	}
	return bulkload.File{Model: model, Content: strings.NewReader(content)}
}

func TestCheckNamesTheLinesOfBadRows(t *testing.T) {
	for content, want := range map[string]string{
		"\uFEFFvalue,owner\r\na,\"two\r\nlines\"\r\nb,\r\n":     "2 rows",
		"\uFEFF{\"value\": \"a\"}\r\n\r\n{\"value\": \"b\"}":    "2 rows",
		"value,owner\na,\"two\nlines\"\nb\n,x\na,y\nc,\"open\n": "4 5 6 7 the file has invalid rows",
		"{\"value\": \"a\"}\n\n{\"valu\": 1}\n{\n":              "3 4 the file has invalid rows",
		"value,ownr\na,b\n":    `the header: UniqueEntry has no field "ownr"`,
		"value,owner\n":        "the file has no rows",
		"[{\"value\": \"a\"}]": "the file is a JSON array",
		"\xff\xfev\x00":        "the file is encoded in UTF-16",
	} {
		got := ""
		rows, err := fileOf(t, content).Check(func(line int, _ error) { got += fmt.Sprint(line, " ") })
		if err != nil {
			got += err.Error()
		} else {
			got += fmt.Sprint(rows, " rows")
		}
		if !strings.HasPrefix(got, want) {
			t.Errorf("%q: got %s, want %s", content, got, want)
		}
	}
}

// table is a txn.Runner for lists of creates and reads. It refuses the keys that begin with "bad".
type table struct {
	keys map[string]bool
	// sizes has the number of steps of each transaction that has created rows.
	sizes []int
	// faults has the errors of the next transactions. One with an unknown outcome takes effect.
	faults []error
}

var errUnknown = txn.Errorf(errcode.DeadlineExceeded, "no response").With(errdetail.Outcome, errdetail.OutcomeUnknown)

func (d *table) Run(_ context.Context, s txn.Step) (_ *txn.Result, fault error) {
	if len(d.faults) > 0 {
		fault, d.faults = d.faults[0], d.faults[1:]
	}
	if txn.CodeOf(fault) == errcode.Unavailable {
		return nil, fault
	}
	steps := s.Payload.(*rkcyv1.StepList).GetSteps()
	for _, step := range steps {
		switch exists := d.keys[step.GetKey()]; {
		case s.ReadOnly() && !exists:
			return nil, txn.Errorf(errcode.NotFound, "missing")
		case !s.ReadOnly() && exists:
			return nil, txn.Errorf(errcode.AlreadyExists, "exists")
		case strings.HasPrefix(step.GetKey(), "bad"):
			return nil, txn.Errorf(errcode.InvalidArgument, "invalid")
		}
	}
	if !s.ReadOnly() {
		d.sizes = append(d.sizes, len(steps))
		for _, step := range steps {
			d.keys[step.GetKey()] = true
		}
	}
	return &txn.Result{}, fault
}

// load loads n rows, and returns the counts and the lines of the failures. The rows on the lines in bad are invalid.
func (d *table) load(t *testing.T, resume bool, n int, bad ...int) (report string, awaits int, _ error) {
	t.Helper()
	var content strings.Builder
	content.WriteString("value\n")
	for line := 2; line < n+2; line++ {
		if slices.Contains(bad, line) {
			content.WriteString("bad")
		}
		fmt.Fprintln(&content, line)
	}
	var lines []int
	l := bulkload.Load{
		File: fileOf(t, content.String()), Runner: d, Resume: resume,
		Await:    func(context.Context) error { awaits++; return nil },
		Progress: func(bulkload.Counts) {},
		Bad:      func(line int, _ error) { lines = append(lines, line) },
		Waiting:  func(error) {},
	}
	counts, err := l.Run(t.Context())
	return fmt.Sprint(counts, lines[:min(len(lines), 3)]), awaits, err
}

func TestLoadPacksRowsAndWaitsForTheDatabase(t *testing.T) {
	d := &table{keys: map[string]bool{}}
	got, awaits, err := d.load(t, false, 20_100)
	want := append(slices.Repeat([]int{500}, 40), 100)
	if err != nil || !slices.Equal(d.sizes, want) || awaits != 3 {
		t.Errorf("%s, %v: transactions of %v rows, and %d waits", got, err, d.sizes, awaits)
	}
}

func TestLoadWaitsOutAnOutageButStopsAtAnUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := txn.Errorf(errcode.Unavailable, "down")
		d := &table{keys: map[string]bool{}, faults: []error{down, down, nil, errUnknown}}
		if got, _, err := d.load(t, false, 1200); err == nil || got != "500 created, 0 skipped, 0 failed []" {
			t.Errorf("the first run: %s, %v", got, err)
		}
		if got, _, err := d.load(t, true, 1200); err != nil || got != "200 created, 1000 skipped, 0 failed []" {
			t.Errorf("the resumed run: %s, %v", got, err)
		}
	})
}

func TestLoadCreatesAllButTheBadRows(t *testing.T) {
	d := &table{keys: map[string]bool{"9": true}}
	if got, _, err := d.load(t, false, 1200, 2, 777); err != nil || got != "1197 created, 0 skipped, 3 failed [2 9 777]" {
		t.Errorf("the first run: %s, %v", got, err)
	}
	if got, _, err := d.load(t, true, 1200, 2); err != nil || got != "1 created, 1198 skipped, 1 failed [2]" {
		t.Errorf("after a correction: %s, %v", got, err)
	}
	if got, _, err := d.load(t, false, 1200); err == nil || got != "1 created, 0 skipped, 14 failed [3 4 5]" {
		t.Errorf("a repeat without Resume: %s, %v", got, err)
	}
}
