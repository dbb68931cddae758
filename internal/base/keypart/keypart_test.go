package keypart_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/keypart"
)

func FuzzSplitInvertsJoin(f *testing.F) {
	for _, key := range []string{"", "/", "a/b", "a%2Fb/%25", "a%2fb/c", "%/", "1/2/3/4/5/6/7/8"} {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, key string) {
		want := []string{key, "", key}
		var buffer keypart.Buffer
		if got, err := keypart.Split(buffer[:], keypart.Join(want), 3); err != nil || !slices.Equal(got, want) {
			t.Errorf("%q became %q, %v", want, got, err)
		}
		n := strings.Count(key, "/") + 1
		parts, err := keypart.Split(buffer[:], key, n)
		if err == nil && keypart.Join(parts) != key || err != nil && !strings.Contains(key, "%") {
			t.Errorf("%q has the parts %q, %v", key, parts, err)
		}
		if (keypart.Check(key, n) == nil) != (err == nil) || keypart.Check(key, n+1) == nil {
			t.Errorf("Check and Split disagree about %q", key)
		}
	})
}

func FuzzNaturalAgreesWithStrconv(f *testing.F) {
	for _, part := range []string{"", "0", "00", "07", "7", "-7", "+7", "1/", "1:", "999999999999999999", "9999999999999999999"} {
		f.Add(part)
	}
	f.Fuzz(func(t *testing.T, part string) {
		want, err := strconv.ParseInt(part, 10, 64)
		isUsual := err == nil && want >= 0 && want < 1e18 && strconv.FormatInt(want, 10) == part
		if got, ok := keypart.Natural(part); ok != isUsual || ok && got != want {
			t.Errorf("%q is %d, %t", part, got, ok)
		}
	})
}
