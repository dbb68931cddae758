package livelist

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
)

func windowWith(t *testing.T, text string) *window {
	t.Helper()
	filter, err := pgtype.NewFilter((&rpgv1.Character{}).ProtoReflect().Descriptor(), text)
	if err != nil {
		t.Fatal(err)
	}
	return &window{query: query{filter: text}, Selection: pgtype.Selection{Filter: filter}}
}

func TestRangesSpareUnaffectedWindows(t *testing.T) {
	var b bucket
	for i := range 1000 {
		b.add(windowWith(t, fmt.Sprintf("currency.gold >= %d AND currency.gold < %d", 10*i, 10*i+10)), true)
	}
	for gold, want := range map[int64]int{-1: 0, 5005: 1, 20_000: 0} {
		row := &rpgv1.Character{Currency: &rpgv1.Currency{Gold: gold}}
		if got := len(b.appendCandidates(nil, row.ProtoReflect())); got != want {
			t.Errorf("a row with %d gold is offered to %d windows, want %d", gold, got, want)
		}
	}
}

func TestBucketFindsEveryMatchingWindow(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	comparison := func() string {
		operator, n := []string{"<", "<=", ">", ">="}[random.IntN(4)], random.IntN(20)-10
		return []string{
			fmt.Sprint("currency.gold ", operator, " ", n), fmt.Sprint("NOT currency.gold ", operator, " ", n),
			fmt.Sprintf(`fullname %s "%d"`, operator, n),
		}[random.IntN(3)]
	}
	var b bucket
	var windows []*window
	for range 500 {
		text := comparison()
		for range random.IntN(3) {
			text = fmt.Sprintf("(%s) %s %s", text, []string{"AND", "AND", "OR"}[random.IntN(3)], comparison())
		}
		windows = append(windows, windowWith(t, text))
		b.add(windows[len(windows)-1], true)
		if i := random.IntN(3 * len(windows)); i < len(windows) {
			b.remove(windows[i])
			windows = slices.Delete(windows, i, i+1)
		}
		row := &rpgv1.Character{Fullname: fmt.Sprint(random.IntN(20) - 10)}
		if random.IntN(5) > 0 {
			row.Currency = &rpgv1.Currency{Gold: random.Int64N(20) - 10}
		}
		candidates := b.appendCandidates(nil, row.ProtoReflect())
		for _, w := range windows {
			if w.Filter.Matches(row.ProtoReflect()) && !slices.Contains(candidates, w) {
				t.Fatalf("%s is not offered %v", w.filter, row)
			}
		}
	}
}
