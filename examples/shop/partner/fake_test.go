package partner

import (
	"path/filepath"
	"slices"
	"testing"
)

func TestFakeRemembersPaymentsAcrossRestarts(t *testing.T) {
	file := filepath.Join(t.TempDir(), "data", "partners.json")
	restart := func() *Fake {
		f, err := OpenFake(file)
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	first := restart().do("/charges", "first", Done{Charge: &Charge{Card: "slow"}})
	if second := restart().do("/charges", "second", Done{Charge: &Charge{Card: "visa"}}); second.ID == first.ID {
		t.Errorf("payment ID %s was reused", first.ID)
	}
	if got := restart().Decide(true); !slices.Equal(got, []string{first.ID}) {
		t.Errorf("decided payments %v, want %s", got, first.ID)
	}
	if got := restart().Done()["/charges first"]; !got.Paid() {
		t.Errorf("the approved payment is %+v", got)
	}
}
