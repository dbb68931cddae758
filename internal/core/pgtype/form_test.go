package pgtype

import (
	"strings"
	"testing"
)

// A plus sign rules out the shortcuts for numbers that are in the output format already, and changes nothing else.
func TestShortcutsAgreeWithFullForms(t *testing.T) {
	var inputs []string
	wholes := []string{"", "0", "00", "01", "1", "12", "1x", "9999", "32767", "32768"}
	for _, n := range []int{9, 10, 18, 19} {
		wholes = append(wholes, strings.Repeat("9", n))
	}
	for _, whole := range wholes {
		for _, rest := range []string{"", ".", ".0", ".00", ".01", ".50", ".5e", ".123", ".0012", ".1234", "e10", ".1e1"} {
			inputs = append(inputs, whole+rest)
		}
	}
	for _, typ := range []string{
		Smallint, Integer, Bigint, "numeric", "numeric(3,2)", "numeric(2,2)", "numeric(2,4)", "numeric(4,0)", "numeric(12,3)",
	} {
		form, err := FormOf(typ, nil)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range inputs {
			got, err := form(s)
			want, wantErr := form("+" + s)
			if got != want || (err == nil) != (wantErr == nil) {
				t.Errorf("%s %q: got %q, %v; want %q, %v", typ, s, got, err, want, wantErr)
			}
		}
	}
}
