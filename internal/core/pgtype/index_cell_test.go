package pgtype

import (
	"bytes"
	"cmp"
	"testing"
)

func FuzzCellAgreesWithCanonicalValue(f *testing.F) {
	for _, text := range []string{"", "0", "07", "-7", "300", "a/b%", "a\x00", "9223372036854775807"} {
		f.Add(text, false)
		f.Add(text, true)
	}
	f.Fuzz(func(t *testing.T, text string, descending bool) {
		for _, d := range []domain{domainText, domainInteger, domainPadded} {
			field := &IndexField{domain: d, descending: descending, Nullable: descending}
			got, want := textCell(field, text), cell{other: field.canonical(text)}
			sameOrder := bytes.Equal(got.appendSortKey(nil, field), want.appendSortKey(nil, field))
			if !sameOrder || listKey([]cell{got}) != listKey([]cell{want}) {
				t.Errorf("%q as %s is %+v, want %+v", text, d, got, want)
			}
		}
	})
}

func FuzzIntegersCompareLikeTheirSortKeys(f *testing.F) {
	numbers := []int64{-1 << 63, -257, -256, -1, 0, 1, 255, 256, 1<<63 - 1}
	for _, a := range numbers {
		for _, b := range numbers {
			f.Add(a, b)
		}
	}
	f.Fuzz(func(t *testing.T, a, b int64) {
		var field IndexField
		byKey := bytes.Compare(field.appendSortKey(nil, a), field.appendSortKey(nil, b))
		if got := field.compare(a, b); got != byKey || got != cmp.Compare(a, b) {
			t.Errorf("%d and %d compare as %d, and their sort keys as %d", a, b, got, byKey)
		}
	})
}
