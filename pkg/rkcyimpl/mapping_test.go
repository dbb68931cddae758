package rkcyimpl_test

import (
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

func TestValidateListsEveryProblemOfAMapping(t *testing.T) {
	m := storagetest.NewKind().Mapping("thing", "thing")
	if err := m.Validate(); err != nil {
		t.Error(err)
	}
	m.Table, m.Encode = "", nil
	m.Columns = []rkcyimpl.Column{{Name: "note", Type: "text"}, {Name: "note", Type: "text"}, {Name: rkcyimpl.TimeColumn, Type: "text"}}
	err := m.Validate()
	for _, want := range []string{
		`mapping of thing`, `Encode and Decode are required`, `the table name ""`, `column "note" is listed twice`,
		`column "rkcy_time" is listed twice or reserved`, `there is no key column`,
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the error lacks %q: %v", want, err)
		}
	}
}

func TestRowRejectsAnotherKey(t *testing.T) {
	k := storagetest.NewKind()
	if _, err := k.Mapping("thing", "thing").Row("b", k.Thing("a", nil)); err == nil || !strings.Contains(err.Error(), `has the key "a"`) {
		t.Errorf("got %v", err)
	}
}
