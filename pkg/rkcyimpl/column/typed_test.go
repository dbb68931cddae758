package column

import (
	"testing"

	"github.com/shopspring/decimal"
)

func FuzzShortDecimalAgreesWithLibrary(f *testing.F) {
	for _, text := range []string{"0", "0.00", "007.50", "12.50", "1.2.3", ".5", "5.", "-1", "1e3", "999999999999999999", "NaN"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got, ok := shortDecimal(text)
		if !ok {
			return
		}
		if want, err := decimal.NewFromString(text); err != nil || !got.Equal(want) || got.Exponent() != want.Exponent() {
			t.Errorf("%q is %v, want %v, %v", text, got, want, err)
		}
	})
}

func TestScanKeyRefusesIntegerBeyondItsType(t *testing.T) {
	var narrow int32
	if err := ScanKey("c", "2147483647", &narrow); err != nil || narrow != 2147483647 {
		t.Errorf("got %d, %v", narrow, err)
	}
	if err := ScanKey("c", "2147483648", &narrow); err == nil {
		t.Errorf("got %d", narrow)
	}
}
