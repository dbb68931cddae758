package codegen_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// generateUser returns the Go code and the SQL for a Concern with the given options and the given second field.
func generateUser(t *testing.T, options, field string) (string, error) {
	t.Helper()
	dir := t.TempDir()
	source := fmt.Sprintf("%s%smessage User { option (rkcy.v1.concern) = {%s}; string id = 1 [(rkcy.v1.field).key = true]; %s; }",
		header, cart, options, field)
	if err := os.WriteFile(filepath.Join(dir, "shop.proto"), []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	files, err := generate(t, dir, "shop.proto")
	var all strings.Builder
	for _, f := range files {
		all.WriteString(f.Content)
	}
	return all.String(), err
}

func TestUniqueFieldIsShortForAConstraint(t *testing.T) {
	for name, c := range map[string]struct{ constraint, fieldOptions string }{
		"plain":      {`column: "email", where: "email <> ''"`, ""},
		"normalized": {`column: "email", where: "email != ''"`, "normalize: true"},
		"renamed, as PostgreSQL prints it": {
			`column: "Mail", where: "((\"Mail\")::text <> ''::text)"`, `column: {name: "Mail", type: "character varying(80)"}`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			short, errShort := generateUser(t, "", "string email = 2 [(rkcy.v1.field) = {unique: true "+c.fieldOptions+"}]")
			long, errLong := generateUser(t, "unique: {"+c.constraint+"}", "string email = 2 [(rkcy.v1.field) = {"+c.fieldOptions+"}]")
			if errShort != nil || errLong != nil {
				t.Fatal(errShort, errLong)
			}
			if !strings.Contains(short, "ReadByEmail") {
				t.Error("there is no method ReadByEmail")
			}
			if short != long {
				t.Errorf("the two forms differ:\n%s", firstDifference(short, long))
			}
		})
	}
}

// These constraints also apply to the empty string, which the short form exempts.
func TestOtherConstraintsKeepTheirMeaning(t *testing.T) {
	for _, constraint := range []string{`column: "email"`, `column: "email", where: "email <> '' OR id <> ''"`} {
		code, err := generateUser(t, "unique: {"+constraint+"}", "string email = 2")
		if err != nil || !strings.Contains(code, "column.Unique(new(User), 0)") {
			t.Errorf("%s is not evaluated as a constraint (%v)", constraint, err)
		}
	}
}

// The short form compares text, so it would admit two values that PostgreSQL considers equal.
func TestUniqueFieldNeedsAColumnThatComparesText(t *testing.T) {
	for _, typ := range []string{"public.citext", "numeric(10,2)"} {
		_, err := generateUser(t, "", `string email = 2 [(rkcy.v1.field) = {unique: true, column: {type: "`+typ+`"}}]`)
		if !strings.Contains(fmt.Sprint(err), `add unique: {column: "email"}`) {
			t.Errorf("%s: %v", typ, err)
		}
	}
}

func TestOnlyAnExistingTableHasForeignKeys(t *testing.T) {
	const foreignKey = `foreign_key: {column: "cart", concern: "Cart"}`
	if _, err := generateUser(t, "existing: true "+foreignKey, "string cart = 2"); err != nil {
		t.Error(err)
	}
	if _, err := generateUser(t, foreignKey, "string cart = 2"); !strings.Contains(fmt.Sprint(err), "give a field the option refers_to") {
		t.Errorf("got %v", err)
	}
}
