package codegen_test

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/config"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/plain"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/relation"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

func TestRelations(t *testing.T) {
	full := &relation.Employee{Id: "e1", CompanyId: "c/1", Boss: proto.String("e0")}
	for _, c := range []struct {
		definition    rkcyimpl.Concern
		i             int
		index, parent string
		child         proto.Message
		key           string
	}{
		{relation.NewEmployee(nil), 0, "employee_by_company_id", relation.CompanyConcern, full, "c/1"},
		{relation.NewEmployee(nil), 0, "employee_by_company_id", relation.CompanyConcern, &relation.Employee{Id: "e2"}, ""},
		{relation.NewEmployee(nil), 1, "employee_by_boss", relation.EmployeeConcern, full, "e0"},
		{relation.NewEmployee(nil), 1, "employee_by_boss", relation.EmployeeConcern, &relation.Employee{Id: "e0"}, ""},
		{relation.NewSubsidiary(nil), 0, "subsidiary_by_id", relation.CompanyConcern, &relation.Subsidiary{Id: "s"}, "s"},
	} {
		r, x := c.definition.References[c.i], c.definition.Indexes[c.i]
		if r.Concern != c.parent || r.Index != c.index || x.Name != c.index {
			t.Errorf("%s refers to %s with index %s, and has index %s; want %s and %s",
				c.definition.Name, r.Concern, r.Index, x.Name, c.parent, c.index)
		}
		if key, list := r.Key(c.child), x.Value(c.child); key != c.key || list != c.key {
			t.Errorf("%s: %v has parent %q and is in list %q, want %q", c.index, c.child, key, list, c.key)
		}
	}
}

func TestUnique(t *testing.T) {
	d := relation.NewCompany(nil)
	if len(d.Unique) != 2 || len(plain.NewWallet(&wallets{}).Unique) != 0 {
		t.Fatal("the definition has the wrong unique fields")
	}
	for i, want := range []struct{ field, index, value, none string }{
		{"name", "firm_name", "Acme", ""}, {"tax_number", "firm_tax_number", "7", ""},
	} {
		u := d.Unique[i]
		if u.Field != want.field || u.Index != want.index {
			t.Errorf("field %s has index %s, want %v", u.Field, u.Index, want)
		}
		if got := u.Value(&relation.Company{Name: "Acme", TaxNumber: proto.String("7")}); got != want.value {
			t.Errorf("%s is %q", u.Field, got)
		}
		if got := u.Value(&relation.Company{}); got != want.none {
			t.Errorf("%s of nothing is %q", u.Field, got)
		}
	}
}

func TestConfigConcern(t *testing.T) {
	refused := errors.New("too much")
	d := relation.NewWagesConfig(func(w *relation.Wages) error {
		if w.GetMost() > 10 {
			return refused
		}
		return nil
	})
	w := d.New().(*relation.Wages)
	w.Grade, w.Most = "a", 10
	if d.Name != "wages" || d.KeyOf(w) != "a" || d.Validate(w) != nil {
		t.Errorf("%s %s %v", d.Name, d.KeyOf(w), d.Validate(w))
	}
	w.Most = 11
	if err := d.Validate(w); !errors.Is(err, refused) {
		t.Errorf("not refused: %v", err)
	}
	if relation.NewWagesConfig(nil).Validate != nil {
		t.Error("Validate is set although no function was given")
	}
	if _, ok := relation.WagesOf(concern.Context{}, "a"); ok {
		t.Error("found an instance that was never published")
	}
}

// A file may contain only a config Concern.
func TestConfigConcernAlone(t *testing.T) {
	d := config.NewFeeConfig(nil)
	if key := d.KeyOf(&config.Fee{Country: "ch"}); d.Name != config.FeeConcern || key != "ch" {
		t.Errorf("%s %q", d.Name, key)
	}
}
