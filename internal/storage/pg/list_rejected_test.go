package pg

import (
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestListFailsOnlyIfRejectedRowAffectsIt(t *testing.T) {
	k := storagetest.NewKind()
	target := constrained(t, k, decent)
	list := func(concern, filter string) string {
		page, err := target.List(t.Context(), pglist.Request{Concern: concern, Filter: filter})
		if txn.CodeOf(err) == errcode.Unavailable {
			return "unavailable"
		}
		if err != nil {
			t.Fatal(err)
		}
		var keys []string
		for _, i := range page.Instances {
			keys = append(keys, i.Key)
		}
		return strings.Join(keys, " ")
	}
	bisect(t, target, batch(storagetest.First, named(k, "a", "kind"), named(k, "b", "kind")), batch(storagetest.Second, named(k, "a", "")))
	bisect(t, target, batch(storagetest.First, named(k, "a", "rude"), named(k, "b", "polite"))) // one transaction, half rejected
	for filter, want := range map[string]string{
		"":                "unavailable",
		`user = "kind"`:   "unavailable", // it would have the outdated row
		`user = "rude"`:   "unavailable", // it would lack the instance
		`user = "polite"`: "b",
	} {
		if got := list(storagetest.First, filter); got != want {
			t.Errorf("filter %q: got %q, want %q", filter, got, want)
		}
	}
	if got := list(storagetest.Second, ""); got != "a" {
		t.Errorf("another Concern: got %q", got)
	}
	bisect(t, target, batch(storagetest.First, named(k, "a", "polite")))
	if got := list(storagetest.First, ""); got != "a b" {
		t.Errorf("after the repair: got %q", got)
	}
}
