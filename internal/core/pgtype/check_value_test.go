package pgtype

import "testing"

func TestRealLiteralHasThePrecisionOfItsType(t *testing.T) {
	for expression, want := range map[string]bool{
		"('0.1'::real = (0.1)::real)":             true,
		"('0.1'::real = '0.1'::double precision)": false,
	} {
		c, err := parseCheck(expression, nil)
		if err != nil {
			t.Fatal(err)
		}
		if got := c.eval(&evalContext{}); got != want {
			t.Errorf("%s is %v, want %v", expression, got, want)
		}
	}
}
