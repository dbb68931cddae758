package bulkload

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// table is the txn.Runner, the Database and the audit log of loads of persons. It refuses a boss who does not exist.
type table struct {
	t       *testing.T
	person  rkcyimpl.Concern
	keys    map[string]bool
	deleted logrecord.DeletedVersions
	audit   []*rkcyv1.Operation
	// sizes has the number of steps of each transaction that has created rows.
	sizes  []int
	awaits int
	// faults has the errors of the next transactions. One with an unknown outcome takes effect.
	faults []error
}

func newTable(t *testing.T) *table {
	t.Helper()
	return &table{t: t, person: labConcern(t, "Person"), keys: map[string]bool{}, deleted: logrecord.DeletedVersions{}}
}

var errUnknown = txn.Errorf(errcode.DeadlineExceeded, "no response").With(errdetail.Outcome, errdetail.OutcomeUnknown)

func (d *table) Run(_ context.Context, s txn.Step) (_ *txn.Result, fault error) {
	if len(d.faults) > 0 {
		fault, d.faults = d.faults[0], d.faults[1:]
	}
	if fault != nil && !isUnknown(fault) {
		return nil, fault
	}
	steps := s.Payload.(*rkcyv1.StepList).GetSteps()
	created := map[string]bool{"": true}
	for _, step := range steps {
		created[step.GetKey()] = true
	}
	for _, step := range steps {
		person := d.person.New()
		if err := proto.Unmarshal(step.GetPayload(), person); err != nil || d.keys[step.GetKey()] {
			d.t.Fatalf("%s exists, or is malformed: %v", step.GetKey(), err)
		}
		if boss := d.person.References[0].Key(person); !d.keys[boss] && !created[boss] {
			return nil, txn.Errorf(errcode.FailedPrecondition, "no boss")
		}
	}
	d.sizes = append(d.sizes, len(steps))
	for _, step := range steps {
		d.keys[step.GetKey()] = true
	}
	return &txn.Result{}, fault
}

func (d *table) Load(_ context.Context, _ string, keys []string) (map[string]*rkcyv1.Instance, error) {
	found := map[string]*rkcyv1.Instance{}
	for _, key := range keys {
		if d.keys[key] {
			found[key] = &rkcyv1.Instance{Version: 1}
		}
	}
	return found, nil
}

func (d *table) LoadDeleted(context.Context, string) (logrecord.DeletedVersions, error) {
	return d.deleted, nil
}

func (d *table) remove(keys ...string) {
	for _, key := range keys {
		delete(d.keys, key)
		d.deleted[logrecord.GroupOf(key)] = 1
	}
}

// persons returns a file whose keys are the numbers of their lines. bosses has the references, by line.
func persons(n int, bosses map[int]string) string {
	var content strings.Builder
	content.WriteString("id,boss\n")
	for line := 2; line < n+2; line++ {
		fmt.Fprintf(&content, "%d,%s\n", line, bosses[line])
	}
	return content.String()
}

// want runs a load, and checks the start of its counts, the lines of its failures, and its error.
func (d *table) want(want string, l Load, content string) {
	d.t.Helper()
	var lines []int
	l.Bad = func(line int, _ error) { lines = append(lines, line) }
	l.Runner, l.Database = d, d
	l.Await = func(context.Context) error { d.awaits++; return nil }
	l.Progress, l.Waiting = func(Counts) {}, func(error) {}
	var err error
	l.File, err = Read(d.person, []byte(content), Format{}, l.Bad)
	if err == nil {
		err = l.Prepare(d.t.Context(), d.audit)
	}
	got := ""
	if err == nil {
		var counts Counts
		counts, err = l.Run(d.t.Context())
		got = fmt.Sprint(counts, lines, " ")
		d.audit = append(d.audit, &rkcyv1.Operation{Action: Action, Subject: l.File.Subject(), Outcome: l.Outcome()})
	}
	if err != nil {
		got += txn.AsError(err).Message
	} else {
		got += "ok"
	}
	if !strings.Contains(got, want) {
		d.t.Errorf("got %s, want %s", got, want)
	}
}

func TestLoadPacksRowsAndWaitsForTheDatabase(t *testing.T) {
	d := newTable(t)
	d.want("20100 created, 0 skipped, 0 failed [] ok", Load{}, persons(20_100, nil))
	if want := append(slices.Repeat([]int{500}, 40), 100); !slices.Equal(d.sizes, want) || d.awaits != 4 {
		t.Errorf("transactions of %v rows, and %d waits", d.sizes, d.awaits)
	}
}

func TestLoadWaitsOutAnOutageButStopsAtAnUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newTable(t)
		down := txn.Errorf(errcode.Unavailable, "down")
		d.faults = []error{down, down, nil, errUnknown}
		d.want("500 created, 0 skipped, 0 failed [] no response", Load{}, persons(1200, nil))
		d.want("200 created, 1000 skipped, 0 failed [] ok", Load{Resume: true}, persons(1200, nil))
	})
}

func TestLoadCreatesAllButTheBadRows(t *testing.T) {
	d := newTable(t)
	d.want("1198 created, 0 skipped, 2 failed [2 777] ok", Load{}, persons(1200, map[int]string{2: "nobody", 777: "nobody"}))
	d.want(`nothing was loaded, because of line 3: "3" exists already; pass --resume`, Load{}, persons(1200, nil))
	d.want("1 created, 1198 skipped, 1 failed [2] ok", Load{Resume: true}, persons(1200, map[int]string{2: "nobody"}))
}

func TestForwardReferencesLoadAtAnySize(t *testing.T) {
	star, chain, ring := map[int]string{}, map[int]string{}, map[int]string{6001: "2"}
	for line := 2; line < 6001; line++ {
		star[line] = "6001"
		chain[line] = fmt.Sprint(line + 1)
		ring[line] = chain[line]
	}
	newTable(t).want("6000 created, 0 skipped, 0 failed [] ok", Load{}, persons(6000, star))
	newTable(t).want("6000 created, 0 skipped, 0 failed [] ok", Load{}, persons(6000, chain))
	newTable(t).want("line 2: 6000 rows refer to each other in a cycle", Load{}, persons(6000, ring))
	// Neither the end of a batch nor the search for a bad row may split a cycle.
	cycles := map[int]string{2: "2", 250: "900", 900: "250", 499: "1000", 1000: "1100", 1100: "499", 300: "nobody"}
	newTable(t).want("1199 created, 0 skipped, 1 failed [300] ok", Load{}, persons(1200, cycles))
}

func TestRepeatedLoadLeavesDeletedRowsDeleted(t *testing.T) {
	d := newTable(t)
	file := persons(3, nil)
	d.want("3 created", Load{}, file)
	d.remove("2", "3", "4")
	d.want(`line 2: "2" has been deleted since an earlier load`, Load{}, file)
	d.want(`line 2: "4" may have been deleted`, Load{}, "id\n4\n2\n")
	d.want("0 created, 3 skipped (3 deleted since an earlier load), 0 failed [] ok", Load{Resume: true}, file)
	d.want("2 created, 3 skipped (3 deleted since an earlier load), 0 failed [] ok", Load{Resume: true}, persons(5, nil))

	d.audit = nil // the entries have expired
	d.want("1 created, 2 skipped, 3 failed [2 3 4] ok", Load{Resume: true}, persons(6, nil))
	d.want("0 created, 3 skipped, 3 failed [2 3 4] ok", Load{Resume: true}, persons(6, nil))
	d.want("3 created, 3 skipped, 0 failed [] ok", Load{Resume: true, Recreate: true}, persons(6, nil))
}

func TestDeletedRowsStayDeletedInOtherFiles(t *testing.T) {
	d := newTable(t)
	d.want("5 created", Load{}, persons(5, nil))
	d.want("0 created, 3 skipped", Load{Resume: true}, persons(3, nil))
	d.remove("6") // the latest load did not have it, but an earlier one did
	d.want("0 created, 5 skipped (1 deleted since an earlier load), 0 failed [] ok", Load{Resume: true}, persons(5, nil))

	d.want("1 created", Load{}, "id\na\n")
	d.want("0 created, 1 skipped, 1 failed [3] ok", Load{Resume: true}, "id\na\n6\n")
	d.want(`line 3: "6" may have been deleted`, Load{}, "id\nb\n6\nc\n")

	d.audit = nil
	d.want(`line 2: "6" may have been deleted`, Load{}, "id\n6\n")
	d.want("0 created, 0 skipped, 1 failed [2] ok", Load{Resume: true}, "id\n6\n")
}

func TestLoadResumesWhereEveryKeyMayHaveBeenDeleted(t *testing.T) {
	d := newTable(t)
	for group := range 1 << 16 {
		d.deleted[logrecord.KeyGroup(group)] = 1
	}
	d.faults = []error{nil, errUnknown}
	d.want("500 created", Load{}, persons(1200, nil))
	d.remove("7", "700") // nobody knows whether the second batch was stored
	d.want("200 created, 999 skipped (1 deleted since an earlier load), 1 failed [700] ok", Load{Resume: true}, persons(1200, nil))
	d.want("2 created, 0 skipped, 0 failed [] ok", Load{}, "id\na\nb\n")
}
