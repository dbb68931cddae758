package rkcyimpl_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestValidateListsEveryProblem(t *testing.T) {
	k := storagetest.NewKind()
	if err := k.ChildMapping("thing", "thing").Validate(); err != nil {
		t.Error(err)
	}
	m := k.ChildMapping("thing", "thing")
	m.Children[0].RowKey = "nowhere"
	m.Children[1].Table, m.Children[1].Encode = "thing", nil
	m.Children[2].Columns = append(m.Children[2].Columns, rkcyimpl.Column{Name: "note", Type: "text", Key: true})
	more := k.ChildMapping("thing", "other").Children
	more[0].Table, more[0].RowKey = "", "thing_id"
	m.Children = append(m.Children, more[0])
	err := m.Validate()
	for _, want := range []string{
		`mapping of thing`, `"thing_word": the row key "nowhere" is not a column`, `table "thing" is listed twice`,
		`Encode and Decode are required`,
		`column "note" is listed twice`, `2 key columns`, `the name must have`, `the row key "thing_id" must differ from the key`,
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the error lacks %q: %v", want, err)
		}
	}
}

// Rows that a table cannot store are rejected before they reach the database.
func TestRowsRejectsInvalidChildRows(t *testing.T) {
	k := storagetest.NewKind()
	for name, c := range map[string]struct {
		table  int
		encode func(proto.Message) ([][]any, error)
		want   string
	}{
		"other key": {0, func(proto.Message) ([][]any, error) { return [][]any{{"b", int32(1), "w"}}, nil }, `has the key "b"`},
		"same place": {0, func(proto.Message) ([][]any, error) {
			return [][]any{{"a", int32(1), "w"}, {"a", int32(1), "v"}}, nil
		},
			"two rows have the order 1"},
		"same text": {1, func(proto.Message) ([][]any, error) {
			return [][]any{{[]byte{}, "n", "a"}, {[]byte{}, "n", "a"}}, nil
		},
			"two rows have the name n"},
		"no place": {0, func(proto.Message) ([][]any, error) { return [][]any{{"a", nil, "w"}}, nil },
			"has no value for the row key order"},
		"too short": {0, func(proto.Message) ([][]any, error) { return [][]any{{"a"}}, nil }, "1 values for 3 columns"},
		"two notes": {2, func(proto.Message) ([][]any, error) { return [][]any{{"a", "x"}, {"a", "y"}}, nil },
			"2 rows where one is allowed"},
	} {
		m := k.ChildMapping("thing", "thing")
		m.Children[c.table].Encode = c.encode
		if _, err := m.Rows("a", k.Thing("a", nil)); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := k.ChildMapping("thing", "thing").Rows("b", k.Thing("a", nil)); err == nil ||
		!strings.Contains(err.Error(), `has the key "a"`) {
		t.Errorf("got %v", err)
	}
}

// A command cannot store an instance whose child rows would be rejected after the commit.
func TestDefinitionChecksChildRows(t *testing.T) {
	k := storagetest.NewKind()
	for _, c := range []struct {
		names []string
		want  string
	}{
		{[]string{"", strings.Repeat("n", 512)}, ""},
		{[]string{strings.Repeat("n", 513)}, "the row key name has 513 bytes; at most 512"},
		{[]string{"n", "n"}, "row keys must be unique"},
	} {
		m := k.ChildMapping("thing", "thing")
		m.Children[1].Encode = func(proto.Message) (rows [][]any, err error) {
			for _, name := range c.names {
				rows = append(rows, []any{[]byte{}, name, "a"})
			}
			return rows, nil
		}
		d := rkcyimpl.Concern{KeyOf: func(proto.Message) string { return "a" }}.WithMapping(m)
		switch err := d.Fit(time.Time{}, k.Thing("a", nil)); {
		case c.want == "" && err == nil:
		case c.want == "" || txn.CodeOf(err) != errcode.InvalidArgument || !strings.Contains(err.Error(), c.want):
			t.Errorf("got %v, want %q", err, c.want)
		}
	}
}
